//! `marigraph cert`: creates TLS certificates for dnodes and their clients.

use std::io;
use std::process::ExitCode;

use cluster::tls::authority::{self, CA_KEY};
use cluster::tls::{CA_CERTIFICATE, CERTIFICATE, KEY};

use crate::cli::CertSubcommand;
use crate::{EXIT_CANNOT_START, stdio};

/// Creates the requested certificate, and prints the next steps.
pub(crate) fn run(what: &CertSubcommand) -> ExitCode {
    match create_files(what) {
        Ok(summary) => stdio::print_output(&summary),
        Err(fault) => {
            let hint = match (fault.kind(), what) {
                (io::ErrorKind::AlreadyExists, CertSubcommand::Ca { .. }) => {
                    ": dnodes may already trust this certificate authority; create a new one in another directory"
                }
                (io::ErrorKind::AlreadyExists, CertSubcommand::Dnode { .. }) => ": use --renew to replace it",
                _ => "",
            };
            stdio::print_error(format_args!("{fault}{hint}"));
            ExitCode::from(EXIT_CANNOT_START)
        }
    }
}

/// Creates the certificate and key files, and returns a message that tells the operator how to use them.
fn create_files(what: &CertSubcommand) -> io::Result<String> {
    Ok(match what {
        CertSubcommand::Ca { out, days } => {
            authority::create_ca(out, *days)?;
            let folder = out.display();
            format!(
                "{folder}/{CA_CERTIFICATE} is the CA certificate that dnodes and clients trust, for {days} days.\n\
                 {folder}/{CA_KEY} is secret. Keep it off the dnodes: it can issue certificates for your cluster.\n\
                 Next, for each dnode: marigraph cert dnode --ca {folder} --host HOST --out FOLDER\n"
            )
        }
        CertSubcommand::Dnode { ca, host, out, days, renew } => {
            authority::issue_certificate(ca, host, *days, out, *renew)?;
            let folder = out.display();
            let hosts = host.join(", ");
            format!(
                "{folder}/{CERTIFICATE} and {KEY} are valid for {hosts}, for {days} days.\n\
                 A running dnode reloads them automatically. For a new dnode, set rpc_tls_dir to this directory.\n"
            )
        }
    })
}
