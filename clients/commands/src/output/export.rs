//! Formats the manifest of a tenant's data export.

use std::path::Path;

use rowen_terminal::Printable;
use rowen_views::{ExportPartView, TenantExportView};

use super::table::{columns, number, paragraphs, word};

/// `tenant export`.
pub(crate) fn show(export: &TenantExportView, dir: &Path, colour: bool) -> Printable {
    let row = |part: &ExportPartView| {
        let records = part.records.map_or("-".to_owned(), |records| records.to_string());
        let note = part.file.as_ref().unwrap_or(&part.note);
        vec![word(&part.name), word(&part.status), number(records), word(note)]
    };
    let rows = export.parts.iter().map(row).collect();
    let (tenant, dir) = (&export.tenant, dir.display());
    paragraphs([
        columns(&["PART", "STATUS", "RECORDS", "FILE OR REASON"], rows, colour),
        format!("Exported tenant {tenant} to {dir}. See manifest.json for details.").into(),
    ])
}
