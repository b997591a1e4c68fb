/*
 * A model of the witness protocol (docs/designs/0014-witnesses.md). Run it with dev/models/run.sh.
 *
 * One node has the witnesses {0, 1, 2}, and the leader may replace them with {2, 3}. The leader tries to prove that the
 * node's timeout expired at time X. Every step can happen at any time or never, which covers partitions, lost and
 * delayed messages, crashes and frozen machines. A witness may vouch whenever it is asked, so safety does not depend on
 * how it decides.
 *
 * The model gives the node the longest timeout, and the leader the most evidence, that a real run could. Message
 * delays and the allowance for clock drift only reduce them.
 *
 * Each BUG_* macro removes one rule, and must make the assertion fail.
 */
#define T 2
#define X 4
#define END 5
#define WITNESSES 4
#define OLD 7  /* {0, 1, 2} */
#define NEW 12 /* {2, 3} */
#define NONE 255

#define count(m) (((m) & 1) + ((m) >> 1 & 1) + ((m) >> 2 & 1) + ((m) >> 3 & 1))
#ifdef BUG_HALF_VOUCHES
#define extends(m, set) (2 * count((m) & (set)) >= count(set))
#else
#define extends(m, set) (2 * count((m) & (set)) > count(set))
#endif
#ifdef BUG_ONE_PROVES
#define proves(set) (count(covered & (set)) >= 1)
#else
#define proves(set) (2 * count(covered & (set)) >= count(set))
#endif

byte now;

/* The node. */
byte expiry = T, in_use = OLD, on_disk = OLD, asked = NONE, vouches;

/* The time since each witness last vouched, up to T. */
byte quiet[WITNESSES];

/* The log, and the leader's memory. `covered` contains the witnesses that did not vouch between X - T and X. */
byte saved = OLD, next, acknowledged, covered;
bool lost;

inline witness(w) {
    if
    :: asked != NONE && (in_use >> w & 1) -> quiet[w] = 0; vouches = vouches | 1 << w
#ifdef BUG_START_IS_QUIET
    :: quiet[w] = T /* The agent restarts. */
#else
    :: quiet[w] = 0
#endif
#if defined(BUG_NO_COMMON_INTERVAL)
    :: quiet[w] == T && now >= acknowledged + T && now <= X -> covered = covered | 1 << w
#elif defined(BUG_REPORT_PROVES_FUTURE)
    :: quiet[w] + X - now >= T && now <= X -> covered = covered | 1 << w
#elif defined(BUG_SHORT_INTERVAL)
    :: quiet[w] >= T - 1 && now == X -> covered = covered | 1 << w
#else
    :: quiet[w] == T && now == X -> covered = covered | 1 << w
#endif
    fi
}

inline age(w) { quiet[w] = (quiet[w] < T -> quiet[w] + 1 : T) }

active proctype cluster() {
end:
    do
    :: d_step { now < END -> now++; age(0); age(1); age(2); age(3) }

    /* The node asks its witnesses, and receives their answers. */
    :: d_step { asked = now; vouches = 0 }
    :: d_step {
#ifdef BUG_LATE_VOUCH_EXTENDS
        asked != NONE && extends(vouches, in_use) ->
#else
        asked != NONE && extends(vouches, in_use) && now < expiry ->
#endif
#ifdef BUG_COUNTS_FROM_ANSWER
        expiry = now + T;
#else
        expiry = (asked + T > expiry -> asked + T : expiry);
#endif
        asked = NONE; vouches = 0
    }
    :: atomic { witness(0) }
    :: atomic { witness(1) }
    :: atomic { witness(2) }
    :: atomic { witness(3) }

    /* The node receives new witnesses, saves them, or restarts. */
    :: d_step { next == NEW -> in_use = NEW; asked = NONE; vouches = 0 }
    :: d_step { on_disk = in_use }
    :: d_step { in_use = on_disk; asked = NONE; vouches = 0 }

    /* The leader acknowledges a heartbeat, replaces the witnesses, or logs that the node has saved them. */
    :: d_step { !lost -> acknowledged = now; expiry = now + T }
    :: d_step { saved == OLD -> next = NEW }
    :: d_step {
#ifdef BUG_CONFIRMS_BEFORE_SAVING
        !lost && next == NEW && in_use == NEW ->
#else
        !lost && next == NEW && on_disk == NEW ->
#endif
        acknowledged = now; expiry = now + T; saved = NEW; next = 0
    }

    /* Another replica becomes the leader. */
    :: d_step {
        !lost -> covered = 0;
#ifdef BUG_LEADER_START_IGNORED
        acknowledged = 0
#else
        acknowledged = now
#endif
    }

    :: d_step {
#if defined(BUG_OLD_SET_IGNORED)
        now >= X && acknowledged + T <= X && proves((next == 0 -> saved : next)) ->
#elif defined(BUG_NEW_SET_IGNORED)
        now >= X && acknowledged + T <= X && proves(saved) ->
#else
        now >= X && acknowledged + T <= X && proves(saved) && (next == 0 || proves(next)) ->
#endif
        lost = true
    }

    /* The node's tasks were told to stop at X, and no vouch can revive them. */
    :: lost -> assert(expiry <= X)
    od
}
