//! Workaround for ECDSA keys with a short private scalar. OpenSSH omits leading zero bytes (RFC 4251,
//! `mpint`), which affects one P-256 key in 256, and `ssh-key` 0.7 rejects a scalar under 32 bytes. This
//! module restores the zeros.

use base64ct::{Base64, Encoding};
use russh::keys::PrivateKey;
use russh::keys::ssh_key::encoding::{Decode, Encode};
use russh::keys::ssh_key::private::KeypairData;
use russh::keys::ssh_key::{Cipher, Kdf};

const PEM_BEGIN: &str = "-----BEGIN OPENSSH PRIVATE KEY-----";
const PEM_END: &str = "-----END OPENSSH PRIVATE KEY-----";
const MAGIC: &[u8] = b"openssh-key-v1\0";
/// The only curve whose scalars can be too short for `ssh-key`.
const CURVE: &str = "ecdsa-sha2-nistp256";
const SCALAR_BYTES: usize = 32;

/// Parses an OpenSSH ECDSA key file whose private scalar lacks its leading zero bytes, which russh rejects.
/// Returns `None` for any other file, or if the passphrase is wrong or missing.
pub(crate) fn parse_short_scalar_key(text: &str, passphrase: Option<&str>) -> Option<PrivateKey> {
    let (_, body) = text.split_once(PEM_BEGIN)?;
    let (body, _) = body.split_once(PEM_END)?;
    let body: String = body.split_ascii_whitespace().collect();
    let file = Base64::decode_vec(&body).ok()?;

    let mut rest = file.strip_prefix(MAGIC)?;
    let cipher = Cipher::decode(&mut rest).ok()?;
    let kdf = Kdf::decode(&mut rest).ok()?;
    let key_count = u32::decode(&mut rest).ok()?;
    let _public = Vec::<u8>::decode(&mut rest).ok()?;
    if key_count != 1 {
        return None;
    }

    let mut private = Vec::<u8>::decode(&mut rest).ok()?;
    if cipher.is_some() {
        let (key, iv) = kdf.derive_key_and_iv(cipher, passphrase?).ok()?;
        // No bytes remain if the cipher has no tag.
        let authentication_tag = rest.try_into().ok();
        cipher.decrypt(&key, &iv, &mut private, authentication_tag).ok()?;
    }
    parse_with_padded_scalar(&private)
}

/// Parses the private section of a key file and pads its scalar. The layout is: two equal check numbers,
/// name, curve, point, scalar, comment, padding.
fn parse_with_padded_scalar(mut section: &[u8]) -> Option<PrivateKey> {
    let section = &mut section;
    let check = u32::decode(section).ok()?;
    let repeated_check = u32::decode(section).ok()?;
    if check != repeated_check || String::decode(section).ok()? != CURVE {
        return None;
    }

    let curve = String::decode(section).ok()?;
    let point = Vec::<u8>::decode(section).ok()?;
    let short_scalar = Vec::<u8>::decode(section).ok()?;
    let comment = String::decode(section).ok()?;

    let missing_zeros = SCALAR_BYTES.checked_sub(short_scalar.len()).filter(|zeros| *zeros > 0)?;
    let mut scalar = vec![0; missing_zeros];
    scalar.extend(short_scalar);

    let mut keypair = Vec::new();
    CURVE.encode(&mut keypair).ok()?;
    curve.encode(&mut keypair).ok()?;
    point.encode(&mut keypair).ok()?;
    scalar.encode(&mut keypair).ok()?;
    let key_data = KeypairData::decode(&mut keypair.as_slice()).ok()?;
    PrivateKey::new(key_data, comment).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: &str = include_str!("../../tests/data/ecdsa-short");
    const NO_PASSPHRASE: Option<&str> = None;

    /// An ECDSA private key is a number, the scalar. In the key file `SHORT` it starts with a zero byte,
    /// which OpenSSH omits. russh rejects such a file.
    #[test]
    fn a_short_private_scalar_is_padded_with_zeros() {
        assert!(
            russh::keys::decode_secret_key(SHORT, NO_PASSPHRASE).is_err(),
            "russh now reads such keys, so this workaround can be deleted"
        );

        let key = parse_short_scalar_key(SHORT, NO_PASSPHRASE).unwrap();

        assert_eq!(key.key_data().ecdsa().unwrap().private_key_bytes()[0], 0);
        assert_eq!(key.comment().to_string(), "only for tests", "the field after the scalar is intact");
    }

    /// `parse_short_scalar_key` exists only for ECDSA key files that omit a leading zero byte, such as
    /// `SHORT`.
    #[test]
    fn the_workaround_ignores_other_key_types_and_invalid_files() {
        let pem = |key: PrivateKey| key.to_openssh(Default::default()).unwrap().to_string();
        let rng = &mut russh::keys::key::safe_rng();
        let ed25519 = PrivateKey::random(rng, russh::keys::Algorithm::Ed25519).unwrap();
        assert!(parse_short_scalar_key(&pem(ed25519), NO_PASSPHRASE).is_none());

        let without_body = format!("{PEM_BEGIN}\n{PEM_END}");
        let corrupted = SHORT.replace('A', "B");
        let truncated = &SHORT[..300];
        for text in ["", PEM_BEGIN, &without_body, &corrupted, truncated] {
            assert!(parse_short_scalar_key(text, NO_PASSPHRASE).is_none(), "{text}");
        }
    }
}
