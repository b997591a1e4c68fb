//! Checks what members may do, what their removal revokes, and what a buyer's payments do.

use crate::{
    access::Token,
    command::{Command, Entry},
    commerce::{
        hosting::{Budget, BudgetPeriod, Hosting, KeyChange, KeyState, TokenReport, TokenUse},
        market::{
            Adjustment, BuyerChange, BuyerSpec, BuyerStatus, Fact, Remittance, TokenCounts,
            TokenPrice, TokenRates, Trade,
        },
        members::{MemberChange, MemberCommand},
    },
    model::{Earlier, KeyId, Principal, Reply, Since, User, UserKind},
    scheduler::{accounting::HOUR_MS, jobs::JobSpec},
    *,
};

const DAY_MS: u64 = 86_400_000;

struct Shop {
    cluster: Cluster,
    now_ms: u64,
}

impl Shop {
    /// A cluster with the prepaid buyers `acme` and `bolt`.
    fn new() -> Shop {
        let mut shop = Shop { cluster: Cluster::newest(), now_ms: 1_000 };
        for tenant in ["acme", "bolt"] {
            let spec = BuyerSpec { tenant: tenant.into(), credit_micros: 0, kinds: Vec::new() };
            shop.trade(Trade::SetBuyer(spec)).unwrap();
        }
        shop
    }

    /// `user` is a user of acme, or empty for an operator. The state must survive a snapshot after each command.
    fn run(&mut self, user: &str, command: Command) -> Result<Reply, &'static str> {
        let principal = match user {
            "" => "leader".into(),
            user => Principal { user: user.into(), .."tenant/acme/token".into() },
        };
        let before = self.cluster.access.clone();
        let entry = Entry { at_ms: self.now_ms, principal, request: None, command };
        let answer = self.cluster.apply(self.cluster.applied() + 1, &entry).answer.unwrap();
        assert!(answer.is_ok() || self.cluster.access == before, "{answer:?} changed the state");
        assert!(self.cluster.verify().is_empty(), "{:?}", self.cluster.verify());
        self.cluster = Cluster::from_snapshot(&self.cluster.to_snapshot().unwrap()).unwrap();
        answer.map_err(|refusal| refusal.code())
    }

    fn trade(&mut self, trade: Trade) -> Result<Reply, &'static str> {
        self.run("", Command::Trade(Box::new(trade)))
    }

    fn change(&mut self, user: &str, change: MemberChange) -> Result<(), &'static str> {
        self.run(user, Command::Member(MemberCommand { tenant: "acme".into(), change })).map(drop)
    }

    fn invite(
        &mut self,
        by: &str,
        member: &str,
        is_admin: bool,
        code: u8,
    ) -> Result<(), &'static str> {
        self.change(
            by,
            MemberChange::Invite { member: member.into(), is_admin, secret: [code; 32] },
        )
    }

    /// The token has the secret `code + 100`.
    fn accept(&mut self, code: u8) -> Result<(), &'static str> {
        self.change("", MemberChange::Accept { invitation: [code; 32], secret: [code + 100; 32] })
    }

    /// Adds the administrator ann with token 101, and the member bob with token 102.
    fn with_team() -> Shop {
        let mut shop = Shop::new();
        shop.invite("", "ann", true, 1).and(shop.accept(1)).unwrap();
        shop.invite("member:ann", "bob", false, 2).and(shop.accept(2)).unwrap();
        shop
    }

    fn secrets(&self) -> Vec<u8> {
        self.cluster.access.tokens.keys().map(|secret| secret[0]).collect()
    }

    fn create_key(&mut self, user: &str, name: &str) -> Result<KeyId, &'static str> {
        let (sha256, settings) = ([self.cluster.applied() as u8; 32], KeyChange::default());
        let command = Hosting::CreateKey {
            tenant: "acme".into(),
            name: name.into(),
            sha256,
            hint: "abcd".into(),
            settings,
        };
        let Reply::Key(id) = self.run(user, command.into())? else { panic!("not a key") };
        Ok(id)
    }

    /// Records an amount with a token whose daily cap is 100, and returns whether it was new.
    fn pay(
        &mut self,
        tenant: &str,
        micros: i64,
        reference: &str,
        refunds: Option<&str>,
    ) -> Result<bool, &'static str> {
        let (reference, refunds) = (reference.into(), refunds.map(str::to_owned));
        let payment = Remittance {
            micros,
            reason: String::new(),
            reference,
            refunds,
            cap: Some(("stripe".into(), 100)),
        };
        Ok(self.trade(Trade::Remit(tenant.into(), payment))? == Reply::Count(1))
    }

    fn spend(&mut self, micros: i64) {
        let (tenant, reason) = ("acme".into(), String::new());
        self.trade(Trade::Adjust(Adjustment { tenant, micros, is_payment: false, reason }))
            .unwrap();
    }

    fn left(&self) -> i128 {
        self.cluster.commerce.buyer_named("acme").unwrap().left_micros()
    }

    fn warnings(&self) -> usize {
        self.cluster
            .commerce
            .billing(None, 0)
            .filter(|one| matches!(one.fact, Fact::LowCredit { .. }))
            .count()
    }
}

#[test]
fn an_invitation_works_once_and_a_second_one_replaces_a_lost_token() {
    let mut shop = Shop::with_team();
    assert_eq!(shop.accept(2), Err("no_such_token"));
    assert_eq!(shop.accept(101), Err("no_such_token"), "a token is no invitation");
    shop.invite("member:ann", "bob", false, 3)
        .and(shop.invite("member:ann", "bob", false, 4))
        .unwrap();
    assert_eq!(shop.secrets(), [4, 101, 102]);
    shop.accept(4).unwrap();
    assert_eq!(shop.secrets(), [101, 104]);
    shop.invite("member:ann", "eve", false, 5).unwrap();
    for _ in 0..7 {
        shop.now_ms += DAY_MS;
        shop.run("", Command::Tick).unwrap();
    }
    assert_eq!(shop.accept(5), Err("no_such_token"));
}

#[test]
fn only_administrators_change_other_members_and_their_keys() {
    let mut shop = Shop::with_team();
    let rotate =
        |member: &str, secret| MemberChange::Rotate { member: member.into(), secret: [secret; 32] };
    for user in ["member:bob", "token:ci", "ann"] {
        assert_eq!(shop.invite(user, "eve", false, 9), Err("not_administrator"), "{user}");
        assert_eq!(shop.change(user, rotate("ann", 9)), Err("not_administrator"), "{user}");
        assert_eq!(
            shop.change(user, MemberChange::Remove("ann".into())),
            Err("not_administrator"),
            "{user}"
        );
    }
    assert_eq!(
        shop.change("member:bob", MemberChange::StoreResponses(false)),
        Err("not_administrator")
    );
    shop.change("token:ci", MemberChange::StoreResponses(false)).unwrap();
    assert!(*shop.cluster.commerce.buyer_named("acme").unwrap().stores_no_responses);
    shop.change("token:ci", MemberChange::StoreResponses(true)).unwrap();
    assert_eq!(
        *shop.cluster.commerce.buyer_named("acme").unwrap().responses_epoch,
        1,
        "the old key is gone"
    );
    let other =
        MemberCommand { tenant: "bolt".into(), change: MemberChange::StoreResponses(false) };
    assert_eq!(shop.run("member:ann", Command::Member(other)), Err("no_such_buyer"));

    shop.invite("member:ann", "thief", true, 9)
        .and(shop.change("member:ann", rotate("ann", 6)))
        .unwrap();
    assert_eq!(shop.accept(9), Err("no_such_token"));
    shop.change("member:bob", rotate("bob", 7))
        .and(shop.change("member:ann", rotate("bob", 8)))
        .unwrap();
    assert_eq!(shop.secrets(), [6, 8]);
    let [anns, bobs] =
        ["ann", "bob"].map(|name| shop.create_key(&format!("member:{name}"), name).unwrap());
    let change = Hosting::SetKey { key: anns, change: KeyChange::default() };
    assert_eq!(shop.run("member:bob", change.into()), Err("not_administrator"));
    assert_eq!(shop.run("member:bob", Hosting::RevokeKey(anns).into()), Err("not_administrator"));
    shop.run("member:bob", Hosting::RevokeKey(bobs).into()).unwrap();
}

#[test]
fn a_removed_member_keeps_no_token_key_secret_or_invitation() {
    let mut shop = Shop::with_team();
    let remove = || MemberChange::Remove("ann".into());
    let keys = ["member:ann", "member:bob", "token:ci"]
        .map(|user| shop.create_key(user, &user[7..]).unwrap());
    shop.run("member:ann", Command::SetSecret { name: "hf".into(), sealed: vec![1] }).unwrap();
    shop.invite("member:ann", "spare", true, 3).unwrap();
    assert_eq!(shop.change("member:ann", remove()), Err("last_administrator"));
    shop.change("member:ann", MemberChange::SetAdmin { member: "bob".into(), is_admin: true })
        .unwrap();
    shop.change("member:bob", remove()).unwrap();

    assert_eq!(shop.secrets(), [102]);
    assert!(shop.cluster.secrets.is_empty());
    let is_revoked = |id| shop.cluster.commerce.keys().get(id).unwrap().revoked_ms.is_some();
    assert_eq!(keys.map(is_revoked), [true, false, false]);
    assert_eq!(shop.create_key("member:ann", "late"), Err("no_such_member"));
}

#[test]
fn members_are_neither_their_namesakes_nor_a_way_around_limits() {
    let shop = Shop::with_team();
    let user = shop.cluster.token(&[101; 32]).unwrap().acts_as(&[101; 32]);
    assert_eq!(user, User::new(Some("acme"), UserKind::Member, "ann"));
    let counted = |user: &str| {
        JobSpec { user: user.into(), ..verify::tests::gang_of_two() }.counted_user().into_owned()
    };
    assert_eq!(
        [&user.text(None), "acme/acme", "acme/ann"].map(counted),
        ["acme/acme", "acme/acme", "acme/ann"]
    );
}

#[test]
fn a_reference_counts_once_and_limits_its_refunds() {
    let mut shop = Shop::new();
    assert_eq!([(); 2].map(|()| shop.pay("acme", 60, "pi_1", None)), [Ok(true), Ok(false)]);
    assert_eq!(shop.pay("acme", 61, "pi_1", None), Err("reference_used"));
    assert_eq!(
        [(); 2].map(|()| shop.pay("acme", -40, "re_1", Some("pi_1"))),
        [Ok(true), Ok(false)]
    );
    assert_eq!(shop.pay("acme", -21, "re_2", Some("pi_1")), Err("refund_too_large"));
    assert_eq!(shop.pay("acme", -1, "re_2", Some("re_1")), Err("no_such_payment"));
    assert_eq!(shop.pay("bolt", -1, "re_2", Some("pi_1")), Err("no_such_payment"));
    assert_eq!(shop.pay("acme", -1, "re_2", None), Err("field"));
    assert_eq!(shop.pay("acme", 1, "re_2", Some("pi_1")), Err("field"));
    assert_eq!(shop.left(), 20);

    assert_eq!(shop.pay("acme", 41, "failed", Some("re_1")), Err("refund_too_large"));
    shop.pay("acme", 40, "failed", Some("re_1")).unwrap();
    assert_eq!(shop.pay("acme", 1, "again", Some("re_1")), Err("refund_too_large"));
    assert_eq!(shop.pay("acme", -1, "re_2", Some("failed")), Err("no_such_payment"));
    shop.pay("acme", -60, "re_2", Some("pi_1")).unwrap();
    assert_eq!(shop.left(), 0);

    let (reason, reference) = (String::new(), "wire".into());
    let wire = Remittance { micros: 500, reason, reference, refunds: None, cap: None };
    shop.trade(Trade::Remit("acme".into(), wire)).unwrap();
    assert_eq!(shop.pay("acme", -1, "re_3", Some("wire")), Err("no_such_payment"));
}

#[test]
fn the_daily_cap_covers_all_buyers_and_a_refund_does_not_restore_it() {
    let mut shop = Shop::new();
    shop.pay("acme", 60, "pi_1", None).and(shop.pay("acme", -60, "re_1", Some("pi_1"))).unwrap();
    assert_eq!(shop.pay("bolt", 41, "pi_1", None), Err("daily_cap"));
    assert_eq!([(); 2].map(|()| shop.pay("bolt", 40, "pi_1", None)), [Ok(true), Ok(false)]);
    shop.now_ms += DAY_MS;
    assert_eq!(shop.pay("acme", 100, "pi_2", None), Ok(true));
}

#[test]
fn a_prepaid_buyer_is_warned_once_for_each_payment_or_at_its_threshold() {
    let mut shop = Shop::new();
    shop.pay("acme", 50, "pi_1", None).unwrap();
    shop.spend(45);
    assert_eq!(shop.warnings(), 0);
    shop.spend(1);
    shop.spend(1);
    assert_eq!(shop.warnings(), 1);
    shop.pay("acme", 47, "pi_2", None).unwrap();
    let spec = shop.cluster.commerce.buyer_named("acme").unwrap().spec.clone();
    let change = BuyerChange {
        spec,
        approved_micros: None,
        address: None,
        limits: None,
        low_micros: Since(Some(Some(30))),
    };
    shop.trade(Trade::ChangeBuyer(change)).unwrap();
    shop.spend(20);
    assert_eq!(shop.warnings(), 1);
    shop.spend(1);
    assert_eq!((shop.left(), shop.warnings()), (29, 2));
}

#[test]
fn refunds_and_partial_payments_do_not_turn_the_warning_off() {
    let mut shop = Shop::new();
    let spec = shop.cluster.commerce.buyer_named("bolt").unwrap().spec.clone();
    let (approved_micros, address, limits, low_micros) = (None, None, None, Since(Some(Some(30))));
    let change = BuyerChange { spec, approved_micros, address, limits, low_micros };
    shop.trade(Trade::ChangeBuyer(change)).unwrap();
    assert_eq!(shop.warnings(), 0, "bolt has not paid yet");

    let is_low = |shop: &Shop| *shop.cluster.commerce.buyer_named("acme").unwrap().is_low;
    shop.pay("acme", 50, "pi_1", None).unwrap();
    shop.spend(40);
    shop.pay("acme", -50, "re_1", Some("pi_1")).unwrap();
    assert!(is_low(&shop));
    shop.pay("acme", 10, "pi_2", None).unwrap();
    assert_eq!((shop.left(), is_low(&shop), shop.warnings()), (-30, true, 1));
}

#[test]
fn credit_that_was_prepaid_before_the_upgrade_gets_a_warning() {
    let mut shop = Shop { cluster: Cluster::new(1), now_ms: 1_000 };
    let raise = |to| Command::RaiseVersion { to, asked: Vec::new() };
    shop.run("", raise(Earlier::Prepayment.since() - 1)).unwrap();
    shop.trade(Trade::SetBuyer(BuyerSpec {
        tenant: "acme".into(),
        credit_micros: 0,
        kinds: Vec::new(),
    }))
    .unwrap();
    let payment =
        Adjustment { tenant: "acme".into(), micros: 50, is_payment: true, reason: String::new() };
    shop.trade(Trade::Adjust(payment)).unwrap();
    shop.run("", raise(Earlier::Prepayment.since())).unwrap();
    shop.spend(46);
    assert_eq!(shop.warnings(), 1);
}

#[test]
fn after_random_changes_every_token_and_key_has_its_member() {
    let (mut shop, mut accepted) = (Shop::with_team(), 0);
    for step in 0..400_u32 {
        let [kind, by, whom, secret, flag, ..] =
            xxhash_rust::xxh3::xxh3_64(&step.to_le_bytes()).to_le_bytes();
        let by = ["", "member:ann", "member:bob", "acme", "token:ci"][usize::from(by) % 5];
        let member = ["ann", "bob", "acme"][usize::from(whom) % 3].to_owned();
        let (secret, is_admin) = (secret % 8, flag % 2 == 0);
        let result = match kind % 6 {
            0 => shop.invite(by, &member, is_admin, secret),
            1 => shop.accept(secret),
            2 => shop.change(by, MemberChange::Rotate { member, secret: [secret + 100; 32] }),
            3 => shop.change(by, MemberChange::SetAdmin { member, is_admin }),
            4 => shop.change(by, MemberChange::Remove(member)),
            _ => shop.create_key(by, &format!("k{secret}")).map(drop),
        };
        accepted += u32::from(result.is_ok());
        let keys = shop.cluster.commerce.keys().values().filter(|key| key.revoked_ms.is_none());
        let owners = keys.filter_map(|key| key.member.as_deref());
        let mut owners = owners.chain(shop.cluster.access.tokens().filter_map(Token::member));
        assert!(
            owners.all(|name| shop.cluster.access.member("acme", name).is_some()),
            "step {step}"
        );
    }
    assert!(accepted > 50, "only {accepted} changes were accepted");
}

#[test]
fn a_member_cannot_lift_or_escape_an_administrators_limit() {
    let mut shop = Shop::with_team();
    let key = shop.create_key("member:bob", "app").unwrap();
    let budget = |amount_micros, period| KeyChange {
        budget: Some(Some(Budget { amount_micros, period })),
        ..KeyChange::default()
    };
    let unlimited = KeyChange { budget: Some(None), ..KeyChange::default() };
    let set = |shop: &mut Shop, user: &str, change: &KeyChange| {
        shop.run(user, Hosting::SetKey { key, change: change.clone() }.into()).map(drop)
    };
    set(&mut shop, "member:bob", &budget(5, BudgetPeriod::Month)).unwrap();
    set(&mut shop, "member:bob", &unlimited).unwrap();

    set(&mut shop, "member:ann", &budget(10, BudgetPeriod::Month)).unwrap();
    for looser in [&unlimited, &budget(11, BudgetPeriod::Month), &budget(10, BudgetPeriod::Day)] {
        assert_eq!(set(&mut shop, "member:bob", looser), Err("key_limited"));
    }
    set(&mut shop, "member:bob", &budget(1, BudgetPeriod::Month)).unwrap();
    set(&mut shop, "member:bob", &budget(10, BudgetPeriod::Month)).unwrap();
    assert_eq!(shop.create_key("member:bob", "second"), Err("key_limited"));
    set(&mut shop, "member:ann", &unlimited).unwrap();
    shop.create_key("member:bob", "second").unwrap();

    set(&mut shop, "", &KeyChange { models: Some(vec!["a".into()]), ..KeyChange::default() })
        .unwrap();
    let all_models = KeyChange { models: Some(Vec::new()), ..KeyChange::default() };
    assert_eq!(set(&mut shop, "member:bob", &all_models), Err("key_limited"));
    shop.run("member:bob", Hosting::RevokeKey(key).into()).unwrap();
    assert_eq!(shop.create_key("member:bob", "app"), Err("key_limited"));
    shop.run("member:ann", Hosting::RevokeKey(key).into()).unwrap();
    shop.create_key("member:bob", "app").unwrap();
}

#[test]
fn a_suspension_keeps_everything_and_closing_keeps_only_the_balance() {
    let mut shop = Shop::with_team();
    let key = shop.create_key("member:bob", "app").unwrap();
    shop.pay("acme", 50, "p", None).unwrap();
    let status = |status| Trade::SetStatus { tenant: "acme".into(), status, ends_leases: false };
    shop.trade(status(BuyerStatus::Suspended)).unwrap();
    assert_eq!(shop.create_key("", "other"), Err("buyer_suspended"));
    assert_eq!(shop.invite("", "eve", false, 3), Err("buyer_suspended"));
    shop.trade(status(BuyerStatus::Active)).unwrap();
    assert_eq!(shop.secrets(), [101, 102]);
    assert_eq!(shop.cluster.commerce.keys().get(key).unwrap().state(shop.now_ms), KeyState::Active);

    shop.trade(status(BuyerStatus::Closed)).unwrap();
    assert_eq!((shop.secrets().len(), shop.cluster.access.members("acme").count()), (0, 0));
    assert_eq!(
        shop.cluster.commerce.keys().get(key).unwrap().state(shop.now_ms),
        KeyState::Revoked
    );
    assert_eq!(shop.trade(status(BuyerStatus::Active)), Err("buyer_closed"));
    assert_eq!(shop.pay("acme", -20, "r", Some("p")), Ok(true));
    assert_eq!(shop.cluster.commerce.buyer_named("acme").unwrap().left_micros(), 30);
}

#[test]
fn a_refund_that_its_token_may_not_record_waits_for_an_operator() {
    let mut shop = Shop::new();
    let one = |micros, reference: &str, refunds: Option<&str>, cap: Option<u64>| Remittance {
        micros,
        reason: String::new(),
        reference: reference.into(),
        refunds: refunds.map(str::to_owned),
        cap: cap.map(|cap| ("stripe".into(), cap)),
    };
    let waiting = |shop: &Shop| {
        let buyer = shop.cluster.commerce.buyer_named("acme").unwrap();
        Vec::from_iter(buyer.open_referrals(&shop.cluster).map(|(_, one)| one.micros))
    };
    shop.trade(Trade::Remit("acme".into(), one(6_000, "pi", None, None))).unwrap();
    for (micros, reference, payment) in
        [(-6_001, "large", "pi"), (-1, "unknown", "other"), (-500, "re", "pi"), (-500, "re", "pi")]
    {
        let refund = one(micros, reference, Some(payment), Some(100));
        shop.trade(Trade::Refer("acme".into(), refund)).unwrap();
    }
    assert_eq!(waiting(&shop), [-500]);
    assert_eq!(shop.cluster.commerce.buyer_named("acme").unwrap().left_micros(), 6_000);
    shop.trade(Trade::Remit("acme".into(), one(-500, "re", Some("pi"), None))).unwrap();
    assert_eq!(waiting(&shop), [0; 0]);
}

#[test]
fn refunded_tokens_leave_their_sum_or_become_a_correction() {
    for (later_ms, corrected_micros) in [(1_000, 0), (HOUR_MS, 0), (2 * HOUR_MS, -40)] {
        let mut shop = Shop::new();
        let key = shop.create_key("", "app").unwrap();
        let rates = TokenRates { output_micros: 1_000_000, ..TokenRates::default() };
        let price = TokenPrice { model: "m".into(), rates, ..TokenPrice::default() };
        shop.run("", Hosting::SetPrice(price).into()).unwrap();
        let line = |output_tokens| TokenUse {
            key,
            tenant: "acme".into(),
            model: "m".into(),
            is_flex: false,
            counts: TokenCounts { output_tokens, ..TokenCounts::default() },
            priced_ms: Since(1_000),
        };
        for (number, lines, refunds) in [(1, vec![line(100)], vec![]), (2, vec![], vec![line(40)])]
        {
            let (gateway, at_ms, refunds) = ("g".into(), shop.now_ms, Since(refunds));
            let report = TokenReport { gateway, number, at_ms, lines, refunds };
            shop.run("", Hosting::Report(report).into()).unwrap();
            shop.now_ms += later_ms;
        }
        let buyer = shop.cluster.commerce.buyer_named("acme").unwrap();
        assert_eq!((buyer.owes_micros(), buyer.ledger.corrected_micros), (60, corrected_micros));
        assert_eq!(shop.cluster.commerce.keys().get(key).unwrap().used.output_tokens, 60);
    }
}
