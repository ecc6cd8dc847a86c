//! Text output of `flotilla client-cert`.

use flotilla_model::admin_api::{Certificate, SignedCertificate};
use flotilla_transport::certificates::TlsFiles;
use jiff::Timestamp;

use crate::node_table::aligned;

/// Formats the location of new certificate files and the commands to use them.
pub(super) fn instructions(name: &str, files: &TlsFiles, signed: &SignedCertificate) -> String {
    let dir = files.ca.parent().unwrap_or(&files.ca).display();
    let [ca, cert, key] = [&files.ca, &files.certificate, &files.key].map(|file| file.display());
    let cluster = context_name(&signed.cluster);
    let until = signed.expires.strftime("%Y-%m-%d");
    let (address, hint) = match &signed.address {
        Some(address) => (address.as_str(), ""),
        None => (
            "MANAGER:2376",
            "\nThe manager does not listen for clients on other machines yet: start it with `--listen tcp://0.0.0.0:2376`.\n",
        ),
    };
    format!(
        "The certificate of {name} is in {dir}, and valid until {until}.\n{hint}\n\
         Move the directory to the client's machine and run:\n  \
         docker context create {cluster} --docker \"host=tcp://{address},ca={ca},cert={cert},key={key}\"\n  \
         docker --context {cluster} ps\n"
    )
}

/// Converts a cluster name to a valid Docker context name.
fn context_name(cluster: &str) -> String {
    let fits = |c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c);
    let name = cluster.chars().map(|c| if fits(c) { c } else { '-' });
    let name: String = name.collect();
    let name = name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    match name.len() {
        0 | 1 => "flotilla".to_owned(),
        _ => name.to_owned(),
    }
}

/// Formats certificates and their status.
pub(super) fn table(all: &[Certificate], now: Timestamp) -> String {
    let mut rows = vec![
        [
            "CLIENT",
            "STATUS",
            "ISSUED",
            "ISSUED BY",
            "ID",
            "ROLE",
            "TEAM",
        ]
        .map(str::to_owned),
    ];
    rows.extend(all.iter().map(|one| {
        let day = |at: Timestamp| at.strftime("%Y-%m-%d").to_string();
        let status = match one.revoked {
            Some(at) => format!("Revoked {}", day(at)),
            None if one.expires <= now => format!("Expired {}", day(one.expires)),
            None => format!("Valid until {}", day(one.expires)),
        };
        let name = one.name.clone();
        let by = one.issued_by.clone();
        let id = one.id.clone();
        [
            name,
            status,
            day(one.issued),
            by,
            id,
            one.role.to_string(),
            one.team.clone().unwrap_or_default(),
        ]
    }));
    let has_roles = all.iter().any(|one| !one.role.is_admin());
    aligned(
        &rows,
        if has_roles {
            &[0, 5, 6, 1, 2, 3, 4]
        } else {
            &[0, 1, 2, 3, 4]
        },
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn day(number: i64) -> Timestamp {
        Timestamp::from_second(number * 86_400).expect("a time")
    }

    #[test]
    fn the_commands_are_complete() {
        let signed = |address: Option<&str>| SignedCertificate {
            certificate: String::new(),
            authority: String::new(),
            expires: day(365),
            address: address.map(str::to_owned),
            cluster: "shop".to_owned(),
            role: Default::default(),
            team: None,
        };
        let files = TlsFiles::within(Path::new("a b"));
        let text = instructions("alice", &files, &signed(Some("10.0.0.1:2376")));
        let expected = "\
The certificate of alice is in a b, and valid until 1971-01-01.

Move the directory to the client's machine and run:
  docker context create shop --docker \"host=tcp://10.0.0.1:2376,ca=a b/ca.pem,cert=a b/cert.pem,key=a b/key.pem\"
  docker --context shop ps
";
        assert_eq!(text, expected);
        let text = instructions("alice", &files, &signed(None));
        assert!(text.contains("start it with `--listen"), "{text}");
        assert!(text.contains("host=tcp://MANAGER:2376,"), "{text}");
    }

    #[test]
    fn context_names_are_valid_for_docker() {
        for (cluster, expected) in [
            ("harbour", "harbour"),
            ("my cluster", "my-cluster"),
            ("é.x-1", "x-1"),
            ("-", "flotilla"),
        ] {
            assert_eq!(context_name(cluster), expected);
        }
    }

    #[test]
    fn table_shows_certificate_status() {
        let one = |name: &str, expires: i64, revoked: Option<i64>| Certificate {
            id: "7a".to_owned(),
            name: name.to_owned(),
            issued_by: "local".to_owned(),
            issued: day(0),
            expires: day(expires),
            revoked: revoked.map(day),
            role: Default::default(),
            team: None,
        };
        let mut all = [
            one("alice", 365, None),
            one("bob", 2, None),
            one("ci", 365, Some(1)),
        ];
        let expected = "\
CLIENT   STATUS                   ISSUED       ISSUED BY   ID
alice    Valid until 1971-01-01   1970-01-01   local       7a
bob      Expired 1970-01-03       1970-01-01   local       7a
ci       Revoked 1970-01-02       1970-01-01   local       7a
";
        assert_eq!(table(&all, day(3)), expected);
        all[0].role = "deployer".parse().unwrap();
        all[0].team = Some("shop".to_owned());
        assert!(table(&all, day(3)).contains("alice    deployer   shop   Valid until"));
    }
}
