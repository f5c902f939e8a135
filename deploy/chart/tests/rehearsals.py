"""Checks the Job that rehearses a release before an upgrade. check.py runs these."""

import kubernetes_validate
from inputs import Rendered, refused
from support import Object, accepted, cluster
from upgrades import VOLUMES, installed, one, path

SHOP = "archive.url=s3://backups/berth,archive.keySecret=key,archive.credentialsSecret=s3,nodes.image.repository=shop"
OLD = f"{SHOP},nodes.image.tag=v1,app.old_key=1"
NEW = f"{SHOP},nodes.image.tag=v2,app.new_key=2,rehearse.enabled=true"
CARD = accepted("order/state/card", "shop:v2")


def jobs(helm: str, values: str, *arguments: str) -> list[Object]:
    found = [found for found in Rendered(helm, "", *arguments, "--set", values).objects if found["kind"] == "Job"]
    for job in found:
        kubernetes_validate.validate(job, "1.37", strict=True)
    return found


def names(container: Object) -> set[str]:
    return {variable["name"] for variable in container["env"]}


def each_program_gets_its_own_settings(helm: str) -> None:
    for storage in ("nodes.replicas=3", VOLUMES):
        with cluster({**installed(helm, f"{OLD},{storage}")}) as online:
            [job] = jobs(helm, f"{NEW},{storage},rehearse.accept={{{CARD}}},rehearse.removed={{coupon}}", *online)
        pod = job["spec"]["template"]["spec"]
        [previous], [new] = pod["initContainers"], pod["containers"]
        assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade" and job["spec"]["backoffLimit"] == 0
        assert (previous["image"], new["image"]) == ("shop:v1", "shop:v2")
        assert previous["args"] == ["--version", "--export-to", "/scratch/previous"]
        assert new["args"] == ["rehearse", "--against-export=/scratch/previous", f"--accept={CARD}", "--removed=coupon"]
        assert {name for name in names(previous) if name.startswith("BERTH_")} == {"BERTH_APP__OLD_KEY"} and "envFrom" not in previous
        assert {"BERTH_APP__NEW_KEY", "BERTH_ARCHIVE__URL", "BERTH_ARCHIVE__KEY_FILE"} <= names(new) and new["envFrom"]
        assert [volume["name"] for volume in pod["volumes"]] == ["copy", "archive", "previous"]
        assert job["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/component"] == "rehearse", "no Service selects it"


def consent_covers_one_image(helm: str) -> None:
    [job] = jobs(helm, f"{NEW},nodes.image.tag=v3,rehearse.accept={{{CARD}}}")
    assert job["spec"]["template"]["spec"]["containers"][0]["args"] == ["rehearse", "--allow-empty"]
    refused(helm, "", f'write "{CARD}"', "--set", f"{NEW},rehearse.accept={{order/state/card}}")


def only_a_new_program_is_rehearsed(helm: str) -> None:
    with cluster({**installed(helm, OLD)}) as online:
        assert not jobs(helm, f"{OLD},rehearse.enabled=true,nodes.replicas=5", *online)
        assert not jobs(helm, f"{NEW},rehearse.enabled=false", *online)
        assert jobs(helm, f"{OLD},rehearse.enabled=true,nodes.command={{/shop}}", *online)


def enlarging_volumes_is_not_rehearsed(helm: str) -> None:
    """The procedure deletes the StatefulSet, and leaves its pods running."""
    objects = installed(helm, f"{OLD},{VOLUMES}")
    spec = objects.pop(path(one(objects, "StatefulSet")))["spec"]["template"]["spec"]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "berth-nodes-1"}, "spec": spec}
    larger = f"{VOLUMES},nodes.persistence.size=20Gi"
    with cluster({**objects, path(pod): pod}) as online:
        assert not jobs(helm, f"{OLD},{larger},rehearse.enabled=true", *online)
        [job] = jobs(helm, f"{NEW},{larger}", *online)
    assert job["spec"]["template"]["spec"]["initContainers"][0]["image"] == "shop:v1"


def without_a_cluster_the_previous_image_is_named(helm: str) -> None:
    [alone] = jobs(helm, f"{NEW},rehearse.ephemeralSize=100Gi")
    pod = alone["spec"]["template"]["spec"]
    assert "initContainers" not in pod and pod["containers"][0]["args"] == ["rehearse", "--allow-empty"], "a first sync has no archive"
    assert pod["volumes"][0] == {"name": "copy", "emptyDir": {"sizeLimit": "100Gi"}}
    [job] = jobs(helm, f"{NEW},rehearse.previousImage=shop:v1")
    assert job["spec"]["template"]["spec"]["initContainers"][0]["image"] == "shop:v1"
    assert "--allow-empty" not in job["spec"]["template"]["spec"]["containers"][0]["args"]
    assert not jobs(helm, f"{NEW},rehearse.previousImage=shop:v2")


def an_archive_in_a_folder_is_only_read(helm: str) -> None:
    volume = "nodes.extraVolumes[0].name=b,nodes.extraVolumes[0].persistentVolumeClaim.claimName=b"
    mount = "nodes.extraVolumeMounts[0].name=b,nodes.extraVolumeMounts[0].mountPath=/backups"
    [job] = jobs(helm, f"rehearse.enabled=true,archive.url=/backups,{volume},{mount}")
    [container] = job["spec"]["template"]["spec"]["containers"]
    assert container["command"] == ["/bin/berth-node"]
    assert container["volumeMounts"][-1] == {"name": "b", "mountPath": "/backups", "readOnly": True}


def a_rehearsal_needs_a_written_archive(helm: str) -> None:
    refused(helm, "", "set archive.url", "--set", "rehearse.enabled=true")
    with cluster({**installed(helm, "nodes.replicas=3")}) as online:
        refused(helm, "", "in an upgrade of its own", *online, "--set", NEW)


CHECKS = [
    each_program_gets_its_own_settings,
    consent_covers_one_image,
    only_a_new_program_is_rehearsed,
    enlarging_volumes_is_not_rehearsed,
    without_a_cluster_the_previous_image_is_named,
    an_archive_in_a_folder_is_only_read,
    a_rehearsal_needs_a_written_archive,
]
