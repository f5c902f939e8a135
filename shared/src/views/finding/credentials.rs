//! The findings about keys, certificates and the audit log, which nodes and gateways make alike.

use super::{Code, Finding};
use crate::auth::Guard;
use crate::net::tls::Certificates;
use crate::telemetry::Loss;

impl Finding {
    /// Keys that a port cannot load. Only those of the public port fail users.
    pub fn of_keys(guard: &Guard, is_public: bool) -> Vec<Self> {
        let mut missing: Vec<String> = guard.missing_keys().iter().map(ToString::to_string).collect();
        if missing.is_empty() && guard.is_locked() {
            missing.push("no credential can be accepted, because no API key or signing key is known".to_owned());
        }
        let code = if is_public { Code::KeysMissing } else { Code::AdminKeysMissing };
        let outdated = guard.faults().into_iter().map(|fault| Code::KeysOutdated.finding(fault.to_string()));
        outdated.chain(missing.into_iter().map(|text| code.finding(text))).collect()
    }

    /// The audit log belongs to the process, so all nodes and gateways in one process report its losses.
    pub fn of_audit_log() -> Option<Self> {
        Loss::is_audit_incomplete().then(|| {
            let lost = Loss::Audit.total();
            Code::AuditLinesLost
                .finding(format!("the log or the collector has missed audit lines, {lost} since the start"))
        })
    }

    pub fn of_certificates(certificates: &Certificates) -> Vec<Self> {
        let findings = certificates.expiring().into_iter().map(|certificate| {
            let code = if certificate.has_expired { Code::CertificateExpired } else { Code::CertificateExpiring };
            code.finding(certificate.to_string())
        });
        findings.collect()
    }
}
