//! Reads and writes a peer's stored catalogue and the certificates of its signers.

use std::collections::BTreeSet;

use grapevine_sqlite::DbError;
use rusqlite::{Connection, params};
use shared::format::{counted, truncated};

use crate::peer::state::record::{Certificates, Record, checksum};

/// Created with the first signature, so that an upgraded peer can start on a full disk.
const CREATE_CERTIFICATES: &str = "CREATE TABLE IF NOT EXISTS certificates (der BLOB PRIMARY KEY) WITHOUT ROWID";
/// Maximum length of a damaged row's key in a message.
const MAX_KEY_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Rows {
    pub(super) intact: Vec<Record>,
    /// The keys of the damaged rows.
    damaged: Vec<String>,
    lacks_checksums: bool,
}

impl Rows {
    pub(super) fn needs_rewrite(&self) -> bool {
        self.lacks_checksums || !self.damaged.is_empty()
    }

    /// Describes the damaged rows, if there are any.
    pub(super) fn damage(&self) -> Option<String> {
        let first = truncated(self.damaged.first()?, MAX_KEY_BYTES);
        Some(format!("{} (first file: {first:?})", counted(self.damaged.len() as u64, "damaged record")))
    }
}

pub(super) fn read(db: &Connection) -> Result<Rows, DbError> {
    let certificates = read_certificates(db)?;
    let mut select = db.prepare("SELECT file, body FROM catalogue")?;
    let (mut cursor, mut rows) = (select.query([])?, Rows::default());
    while let Some(row) = cursor.next()? {
        // Damage can change a value's type or make it invalid UTF-8.
        let (file, body) = (row.get_ref(0)?.as_str().unwrap_or_default(), row.get_ref(1)?.as_str().unwrap_or_default());
        let checked = Record::decode(body, &certificates);
        rows.lacks_checksums |= checked.is_none();
        match checked.or_else(|| Record::decode_legacy(body)) {
            Some(record) if record.update.file.as_str() == file => rows.intact.push(record),
            _ => rows.damaged.push(file.to_owned()),
        }
    }
    Ok(rows)
}

/// A damaged certificate has a different checksum, so no record finds it.
fn read_certificates(db: &Connection) -> rusqlite::Result<Certificates> {
    if !db.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'certificates'")?.exists([])? {
        return Ok(Certificates::new());
    }
    let mut select = db.prepare("SELECT der FROM certificates")?;
    let rows = select.query_map([], |row| {
        let der = row.get_ref(0)?.as_blob().unwrap_or_default();
        Ok((checksum(der), der.into()))
    })?;
    rows.collect()
}

pub(super) fn upsert<'a>(db: &Connection, records: impl IntoIterator<Item = &'a Record>) -> Result<(), DbError> {
    let mut upsert = db.prepare_cached(
        "INSERT INTO catalogue (file, body) VALUES (?1, ?2) ON CONFLICT (file) DO UPDATE SET body = excluded.body",
    )?;
    let mut certificates = BTreeSet::new();
    for record in records {
        let body = record.encode().map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))?;
        upsert.execute(params![record.update.file.as_str(), body])?;
        certificates.extend(record.signature.as_ref().map(|signature| &*signature.certificate));
    }
    for der in certificates {
        db.prepare_cached(CREATE_CERTIFICATES)?.execute([])?;
        db.prepare_cached("INSERT OR IGNORE INTO certificates VALUES (?1)")?.execute([der])?;
    }
    Ok(())
}

/// Replaces all rows with `records`. Deleting single rows would miss one whose key is damaged.
pub(super) fn rewrite(db: &Connection, records: &[Record]) -> Result<(), DbError> {
    db.execute_batch("DELETE FROM catalogue; DROP TABLE IF EXISTS certificates")?;
    upsert(db, records)
}

#[cfg(test)]
mod tests {
    use shared::hybrid_clock::Stamp;
    use shared::ids::{ContentHash, ManifestHash, PeerId, Version};
    use shared::wire::signed::Signature;
    use shared::wire::update::FileUpdate;

    use super::*;
    use crate::peer::state::SCHEMA;

    fn signed(file: &str) -> Record {
        let update = FileUpdate {
            name: r#"é","signer":"a","checksum":"b"}"#.to_owned(),
            owner: Some("alice".parse().unwrap()),
            content: Some(ContentHash([0xab; 32])),
            manifest: Some(ManifestHash([0xcd; 32])),
            ..FileUpdate::injected(file.parse().unwrap(), Version(3), Stamp(7), PeerId([1; 32]))
        };
        let signature = Signature { certificate: [5; 40].into(), bytes: [6; 64].into() };
        Record { update: update.into(), signature: Some(signature) }
    }

    fn database(records: &[Record]) -> Connection {
        let db = Connection::open_in_memory().unwrap();
        db.execute_batch(SCHEMA).unwrap();
        upsert(&db, records).unwrap();
        let rows = read(&db).unwrap();
        assert!(rows.intact == records && !rows.needs_rewrite(), "{rows:?}");
        db
    }

    #[test]
    fn every_flipped_bit_drops_the_record() {
        for (record, table, column, kind) in [
            (Record::unsigned(signed("a").update), "catalogue", "body", "TEXT"),
            (signed("a"), "catalogue", "body", "TEXT"),
            (signed("nginx"), "catalogue", "file", "TEXT"),
            (signed("a"), "certificates", "der", "BLOB"),
        ] {
            let db = database(&[record]);
            let select = format!("SELECT CAST({column} AS BLOB) FROM {table}");
            let original: Vec<u8> = db.query_row(&select, [], |row| row.get(0)).unwrap();
            for bit in 0..original.len() * 8 {
                let mut bytes = original.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                db.execute(&format!("UPDATE {table} SET {column} = CAST(?1 AS {kind})"), [bytes]).unwrap();
                let rows = read(&db).unwrap();
                assert_eq!((rows.intact.len(), rows.damaged.len()), (0, 1), "bit {bit} of {column}");
            }
        }
    }

    #[test]
    fn certificate_is_stored_once() {
        let db = database(&[signed("a"), signed("b")]);
        upsert(&db, &[signed("c")]).unwrap();
        assert_eq!(db.query_row("SELECT count(*) FROM certificates", [], |row| row.get(0)), Ok(1));
    }

    #[test]
    fn rows_overwritten_by_an_older_release_regain_checksums() {
        let db = database(&[signed("a"), signed("b")]);
        let body: String = db.query_row("SELECT body FROM catalogue WHERE file = 'a'", [], |row| row.get(0)).unwrap();
        let legacy = serde_json::to_string(&serde_json::from_str::<FileUpdate>(&body).unwrap()).unwrap();
        db.execute("UPDATE catalogue SET body = ?1 WHERE file = 'a'", [legacy]).unwrap();
        for needs_rewrite in [true, false] {
            let rows = read(&db).unwrap();
            assert_eq!((rows.needs_rewrite(), rows.damage()), (needs_rewrite, None));
            assert_eq!(rows.intact, [Record::unsigned(signed("a").update), signed("b")]);
            rewrite(&db, &rows.intact).unwrap();
        }
    }
}
