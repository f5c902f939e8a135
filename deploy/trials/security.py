"""Steps that change the security of a running cluster under load."""

import contextlib
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from .issuer import AUDIENCE, Issuer, write_certificates
from .load import load
from .mistakes import ready, upgrade_at_once
from .release import NO_VOLUMES, VOLUMES, Counters, Release, attempt, require, wait_for

# Several periods of the readiness probe, in which a wrong gateway would get ready.
WATCH_SECONDS = 10


def create_secret(release: Release, part: str, *files: Path) -> str:
    name = release.object_name(part)
    release.kubectl("create", "secret", "generic", name, *(f"--from-file={file}" for file in files))
    release.kubectl("label", "secret", name, release.selector)
    return name


@contextlib.contextmanager
def identity_provider(release: Release) -> Iterator[tuple[Issuer, str]]:
    """Runs one on this machine. Also gives the values with which gateways trust its certificate."""
    require(release.options.own_address, "this step needs --own-address")
    with tempfile.TemporaryDirectory() as folder, Issuer(Path(folder), release.options.own_address) as issuer:
        secret = create_secret(release, "issuer", issuer.folder / "ca.crt")
        volume = f"gateways.extraVolumes[0].name=issuer,gateways.extraVolumes[0].secret.secretName={secret}"
        mount = "gateways.extraVolumeMounts[0].name=issuer,gateways.extraVolumeMounts[0].mountPath=/issuer"
        yield issuer, f"{volume},{mount},auth.jwt.jwks_ca_file=/issuer/ca.crt"


def switch_on_mtls(release: Release) -> None:
    release.install_anew(VOLUMES)
    with tempfile.TemporaryDirectory() as folder:
        write_certificates(Path(folder), "DNS:pod")
        secret = create_secret(release, "peers", *(Path(folder, name) for name in ("tls.crt", "tls.key", "ca.crt")))
    values = [VOLUMES, f"peer.mtls.existingSecret={secret}", "peer.mtls.names={pod}"]
    release.refuses("upgrade", [*values, "peer.security=mtls"], "peer.mtls.permissive=true")
    release.refuses("upgrade", [VOLUMES, f"gateways.tls.existingSecret={secret}"], "force.scheme=https")
    with load(release):
        release.upgrade(*values, "peer.mtls.permissive=true")
        release.upgrade(*values, "peer.security=mtls")
    require(len(release.metric("nodes", "berth_certificate_expiry")) == 3, "not all nodes report their certificate")


def rotate_secret(release: Release) -> None:
    release.install_anew(VOLUMES)
    new = "peer.secretEntry=peer-secret-2"
    release.refuses("upgrade", [VOLUMES, new], "three upgrades")
    with load(release):
        for step in ("peer.otherSecretEntry=peer-secret-2", f"{new},peer.otherSecretEntry=peer-secret", new):
            release.upgrade(VOLUMES, step)


def wrong_issuer(release: Release) -> None:
    release.remove()
    with identity_provider(release) as (issuer, trust):
        values = [trust, f"auth.jwt.issuer={issuer.url},auth.jwt.audience={AUDIENCE}"]
        release.install(NO_VOLUMES, *values)
        release.wait_until_served()
        working = ready(release, "gateways")

        def has_logged(text: str) -> bool:
            logs = ("kubectl", "--namespace", release.options.namespace, "logs")
            return any(text in attempt(*logs, pod).stdout for pod in release.pods("gateways") if pod not in working)

        # With only default roles, the caller would be an end user, whose limits are below this load.
        with load(release, credential=issuer.token("server", berth="write")):
            # Only the first one answers. To a gateway, the second looks like an outage.
            for url in (f"{issuer.url}/typo", f"https://typo.{release.options.namespace}.svc.cluster.local/keys"):
                upgrade_at_once(release, [*values, f"auth.jwt.jwks_url={url}"])
                wait_for(f"a new gateway to try {url}", lambda: has_logged(url))
                time.sleep(WATCH_SECONDS)
                require(ready(release, "gateways") == working, f"the rollout with {url} has not stopped")
                print(f"the rollout with {url} has stopped")
            release.upgrade(*values)
        require(ready(release, "gateways") == working, "taking the mistake back has replaced gateways")
        issuer.is_down = True
        release.restart("gateways")
        Counters(release).write()
        passed, status = release.test()
        require(not passed and issuer.url in status, f"helm test does not report the missing keys:\n{status}")
        issuer.is_down = False
        wait_for("helm test to pass after the outage", lambda: release.test()[0])
