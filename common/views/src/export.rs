//! The manifest of a tenant's data export.

use schemars::JsonSchema;
use serde::Serialize;

/// The contents of a tenant's data export, and the data that it omits.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TenantExportView {
    /// One entry for each kind of data.
    pub parts: Vec<ExportPartView>,
    /// The tenant whose data was exported.
    pub tenant: String,
    /// The identity that made the export, as `ROLE/NAME`. Its permissions determine which parts are included.
    pub exported_by: String,
    /// When the export started. The parts are read one after another, so they can include later changes.
    pub started_unix_ms: u64,
    /// The version of Rowen that wrote the export.
    pub rowen_version: String,
}

/// One kind of data in a tenant's export.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ExportPartView {
    /// The kind of data, such as `jobs` or `invoices`.
    pub name: String,
    /// One of `included`, `not-permitted`, `not-exported` or `not-stored`.
    pub status: String,
    /// The file in the export directory, which has one JSON object per line. Null unless the part is included.
    pub file: Option<String>,
    /// The number of lines in the file.
    pub records: Option<u64>,
    /// The hexadecimal SHA-256 hash of the file.
    pub sha256: Option<String>,
    /// A description of the contents, or the reason why the part is not included.
    pub note: String,
}
