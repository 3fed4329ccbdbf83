//! The names and the stored forms of the objects that belong to the whole cluster.
//!
//! ```text
//! owner                                  the cluster id as a line of text, so that an operator can write it
//! CLUSTER/claims/SEQUENCE                a claim, and its snapshot
//! CLUSTER/snapshots/SEQUENCE-RANDOM.0    | the metadata image without users | their number | salt | the users, encrypted |
//!                                        from version 2 on also | the backup's catalog | the last page, or nothing |
//! CLUSTER/snapshots/SEQUENCE-RANDOM.N    a page of committed offsets
//! ```
//! The others have the frame of `format/codec.rs`. Images and pages are in the controllers' encoding.

use anyhow::Context;
use control_api::calls::Reply;
use control_api::codec;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::Response;
use control_api::offsets_export::ExportPage;
use control_api::secret::Secret;
use control_api::tiering::{ObjectId, StoreClaim};
use process_support::parse;

pub use crate::io::objects::OWNER;
use crate::log::format::codec::{CodecError, Decoder, Encoder};

const CLAIM_MAGIC: u32 = u32::from_be_bytes(*b"MRTC");
const IMAGE_MAGIC: u32 = u32::from_be_bytes(*b"MRTS");
const PAGE_MAGIC: u32 = u32::from_be_bytes(*b"MRTG");
const VERSION: u16 = 1;
/// The first part of a snapshot with a backup. It needs feature level 11.
const BACKUP_VERSION: u16 = 2;

pub fn encode_owner(cluster: &str) -> Vec<u8> {
    format!("{cluster}\n").into_bytes()
}

/// A cluster id is a part of object names and of log lines, so no other text is accepted.
pub fn decode_owner(bytes: &[u8]) -> Result<String, CodecError> {
    let text = parse::text(bytes).map_err(|_| CodecError::Malformed)?;
    let id = text.trim_ascii();
    let is_valid = |it: u8| it.is_ascii_alphanumeric() || b"-_".contains(&it);
    match (1..=64).contains(&id.len()) && id.bytes().all(is_valid) {
        true => Ok(id.to_owned()),
        false => Err(CodecError::Malformed),
    }
}

pub fn claims_directory(cluster: &str) -> String {
    format!("{cluster}/claims")
}

pub fn snapshots_directory(cluster: &str) -> String {
    format!("{cluster}/snapshots")
}

pub fn claim_name(cluster: &str, sequence: u64) -> String {
    format!("{}/{sequence:016x}", claims_directory(cluster))
}

/// Reads the last part of the name of a claim, or of a part of a snapshot. `None` if no broker gave that name.
pub fn parse_sequence(name: &str) -> Option<u64> {
    let digits = name.split_once('-').map_or(name, |(digits, _)| digits);
    u64::from_str_radix(digits, 16)
        .ok()
        .filter(|_| digits.len() == 16)
}

/// Identifies a snapshot whose parts are all stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    pub id: ObjectId,
    pub offset_pages: u32,
    pub taken_ms: i64,
}

impl SnapshotId {
    /// Part 0 is the image.
    pub fn part_name(&self, cluster: &str, part: u32) -> String {
        let (directory, ObjectId { sequence, random }) = (snapshots_directory(cluster), self.id);
        format!("{directory}/{sequence:016x}-{random:016x}.{part}")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredClaim {
    pub claim: StoreClaim,
    pub snapshot: SnapshotId,
    /// A running cluster makes its next claim after this long.
    pub interval_ms: u64,
    /// When a restore made it, with the snapshot of an earlier claim. `None` if a broker did.
    pub restored_ms: Option<i64>,
}

impl StoredClaim {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::new(CLAIM_MAGIC, VERSION, 0);
        out.u64(self.claim.sequence);
        out.u64(self.claim.token);
        out.u64(self.claim.index);
        out.u64(self.snapshot.id.sequence);
        out.u64(self.snapshot.id.random);
        out.u32(self.snapshot.offset_pages);
        out.i64(self.snapshot.taken_ms);
        out.u64(self.interval_ms);
        out.i64(self.restored_ms.unwrap_or(-1));
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<StoredClaim, CodecError> {
        let (mut input, _) = Decoder::new(bytes, CLAIM_MAGIC, VERSION)?;
        let stored = StoredClaim {
            claim: StoreClaim {
                sequence: input.u64()?,
                token: input.u64()?,
                index: input.u64()?,
            },
            snapshot: SnapshotId {
                id: ObjectId {
                    sequence: input.u64()?,
                    random: input.u64()?,
                },
                offset_pages: input.u32()?,
                taken_ms: input.i64()?,
            },
            interval_ms: input.u64()?,
            restored_ms: Some(input.i64()?).filter(|ms| *ms >= 0),
        };
        input.end().map(|()| stored)
    }
}

/// Without a secret the users are left out, because their SCRAM keys must not be readable in the store.
pub fn encode_image(image: &MetadataImage, secret: Option<&Secret>, salt: &[u8]) -> Vec<u8> {
    encode_first_part(image, secret, salt, None)
}

/// What the first part of a snapshot has beside the image, if the cluster has a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupParts {
    pub catalog: Vec<u8>,
    /// From [`encode_page`], or empty. Keeping it here saves two requests for each snapshot.
    pub last_page: Vec<u8>,
}

/// As [`encode_image`].
pub fn encode_first_part(
    image: &MetadataImage,
    secret: Option<&Secret>,
    salt: &[u8],
    backup: Option<&BackupParts>,
) -> Vec<u8> {
    let (level, mut public) = (image.feature_level, image.clone());
    let mut private = MetadataImage {
        feature_level: level,
        ..MetadataImage::default()
    };
    private.security.users = std::mem::take(&mut public.security.users);
    let encrypted = secret.map(|it| it.encrypt(salt, codec::encode_at(level, &private)));
    let mut out = Encoder::new(IMAGE_MAGIC, backup.map_or(VERSION, |_| BACKUP_VERSION), 0);
    out.bytes(&codec::encode_at(level, &public));
    out.u32(private.security.users.len() as u32);
    out.bytes(salt);
    out.bytes(&encrypted.unwrap_or_default());
    if let Some(backup) = backup {
        out.bytes(&backup.catalog);
        out.bytes(&backup.last_page);
    }
    out.finish()
}

/// The first part of a snapshot.
pub struct StoredImage {
    /// It has no users before [`StoredImage::decrypt_users`].
    pub image: MetadataImage,
    /// How many the cluster had.
    pub users: usize,
    pub backup: Option<BackupParts>,
    salt: Vec<u8>,
    encrypted_users: Vec<u8>,
}

impl StoredImage {
    pub fn decode(bytes: &[u8]) -> anyhow::Result<StoredImage> {
        let (mut input, version) = Decoder::new(bytes, IMAGE_MAGIC, BACKUP_VERSION)?;
        let stored = StoredImage {
            image: codec::decode(input.bytes()?)?,
            users: input.u32()? as usize,
            salt: input.bytes()?.to_vec(),
            encrypted_users: input.bytes()?.to_vec(),
            backup: match version {
                VERSION => None,
                _ => Some(BackupParts {
                    catalog: input.bytes()?.to_vec(),
                    last_page: input.bytes()?.to_vec(),
                }),
            },
        };
        input.end()?;
        Ok(stored)
    }

    /// Takes the users that another snapshot has decrypted, in the place of its own.
    pub fn adopt_users(&mut self, other: &StoredImage) {
        self.image.security.users = other.image.security.users.clone();
        self.users = other.users;
        self.encrypted_users.clear();
    }

    /// It has no effect if the snapshot has no users.
    pub fn decrypt_users(&mut self, secret: &Secret) -> anyhow::Result<()> {
        if self.users == 0 || self.encrypted_users.is_empty() {
            return Ok(());
        }
        let bytes = secret.decrypt(&self.salt, &self.encrypted_users).context(
            "the SCRAM users are encrypted with the cluster's secret: pass it with --secret-file, or restore with --without-users",
        )?;
        self.image.security.users = codec::decode::<MetadataImage>(&bytes)?.security.users;
        Ok(())
    }
}

pub fn encode_page(level: Level, page: ExportPage) -> Vec<u8> {
    let mut out = Encoder::new(PAGE_MAGIC, VERSION, 0);
    out.bytes(&codec::encode_at(level, &page.into_response()));
    out.finish()
}

pub fn decode_page(bytes: &[u8]) -> anyhow::Result<ExportPage> {
    let (mut input, _) = Decoder::new(bytes, PAGE_MAGIC, VERSION)?;
    let response: Response = codec::decode(input.bytes()?)?;
    input.end()?;
    Ok(ExportPage::from_response(response)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::codec::golden;
    use control_api::ids::TopicId;
    use control_api::message::CommittedOffset;
    use control_api::security::scram::{ScramCredential, ScramMechanism};
    use control_api::tiering::OffsetPage;

    const KEY: &[u8] = b"a key that must stay out of view";

    fn image() -> MetadataImage {
        let mut image = MetadataImage {
            index: 90,
            cluster_id: "cluster".to_owned(),
            feature_level: Level(10),
            ..MetadataImage::default()
        };
        let credential = ScramCredential {
            salt: vec![1; 16],
            stored_key: KEY.to_vec(),
            server_key: KEY.to_vec(),
            iterations: 4_096,
        };
        let credentials = [(ScramMechanism::VALUES[0], credential)].into();
        image.security.users.insert("alice".to_owned(), credentials);
        image
    }

    #[test]
    fn every_version_is_still_read() {
        let owner = golden("tiered-owner.1", || encode_owner("cluster"));
        assert_eq!(decode_owner(&owner).unwrap(), "cluster");
        assert_eq!(
            decode_owner(b"\xef\xbb\xbf cluster\r\n").unwrap(),
            "cluster"
        );
        assert_eq!(
            decode_owner(&encode_owner("../x")),
            Err(CodecError::Malformed)
        );

        let (sequence, random) = (26, 0xfedc_ba98_7654_3210);
        let claim = StoredClaim {
            claim: StoreClaim {
                sequence: 27,
                token: 5,
                index: 80,
            },
            snapshot: SnapshotId {
                id: ObjectId { sequence, random },
                offset_pages: 2,
                taken_ms: 1_700_000_000_000,
            },
            interval_ms: 60_000,
            restored_ms: Some(1_700_000_500_000),
        };
        let stored = golden("tiered-claim.1", || claim.encode());
        assert_eq!(StoredClaim::decode(&stored), Ok(claim));
        assert_eq!(claim_name("c", 27), "c/claims/000000000000001b");
        let part = "000000000000001a-fedcba9876543210.2";
        assert_eq!(
            claim.snapshot.part_name("c", 2),
            format!("c/snapshots/{part}")
        );
        assert_eq!(
            (parse_sequence(part), parse_sequence("1a")),
            (Some(26), None)
        );

        let secret = Secret::of(&[7; 32]);
        let stored = golden("tiered-snapshot.1", || {
            encode_image(&image(), Some(&secret), b"salt")
        });
        let mut stored = StoredImage::decode(&stored).unwrap();
        stored.decrypt_users(&secret).unwrap();
        assert_eq!(stored.image, image());

        let backup = BackupParts {
            catalog: b"catalog".to_vec(),
            last_page: b"page".to_vec(),
        };
        let stored = golden("tiered-snapshot.2", || {
            encode_first_part(&image(), Some(&secret), b"salt", Some(&backup))
        });
        assert_eq!(StoredImage::decode(&stored).unwrap().backup, Some(backup));

        let offset = CommittedOffset {
            topic: TopicId([3; 16]),
            partition: 1,
            offset: 400,
            leader_epoch: 2,
            metadata: "note".to_owned(),
            timestamp_ms: 9,
        };
        let page = ExportPage::from(OffsetPage(vec![("billing".to_owned(), vec![offset])]));
        let stored = golden("tiered-offsets.1", || encode_page(Level(10), page.clone()));
        assert_eq!(decode_page(&stored).unwrap(), page);
    }

    #[test]
    fn scram_keys_are_never_readable_in_the_store() {
        for secret in [None, Some(Secret::of(&[7; 32]))] {
            let bytes = encode_image(&image(), secret.as_ref(), b"salt");
            assert!(!bytes.windows(KEY.len()).any(|it| it == KEY));
            let mut stored = StoredImage::decode(&bytes).unwrap();
            let decrypted = stored.decrypt_users(&Secret::none());
            assert_eq!(decrypted.is_err(), secret.is_some());
            assert_eq!((stored.users, stored.image.security.users.len()), (1, 0));
        }
    }
}
