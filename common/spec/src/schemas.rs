//! Generates the JSON Schema of each kind of file from the types that deserialize it.

use rowen_topology::Inventory;
use serde_json::Value;

use super::{FillerFile, HealthFile, JobFile, Kind, schema::Schema};

/// The JSON Schema (2020-12) of a kind of file.
pub fn schema(kind: Kind) -> Value {
    let schema = match kind {
        Kind::Job => Schema::of::<JobFile>(kind),
        Kind::Filler => Schema::of::<FillerFile>(kind),
        Kind::Fabric => Schema::of::<Inventory>(kind),
        Kind::Health => Schema::of::<HealthFile>(kind),
    };
    schema.root.clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect_file;

    /// The schemas are kept as files too, for editors to point at.
    fn check(kind: Kind, file: expect_test::ExpectFile) {
        file.assert_eq(&(serde_json::to_string_pretty(&schema(kind)).unwrap() + "\n"));
    }

    #[test]
    fn job_schema() {
        check(Kind::Job, expect_file!["../schemas/job.json"]);
    }

    #[test]
    fn filler_schema() {
        check(Kind::Filler, expect_file!["../schemas/filler.json"]);
    }

    #[test]
    fn health_schema() {
        check(Kind::Health, expect_file!["../schemas/health.json"]);
    }

    #[test]
    fn fabric_schema() {
        check(Kind::Fabric, expect_file!["../schemas/fabric.json"]);
    }
}
