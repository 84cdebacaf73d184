"""Finds the data directory when trouped's image has taken the place of etcd's or Bitnami's.

Those images keep their data in other places by default, and their users mount volumes there.
"""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import Final

from trouped.daemon.log_sink import LogSink
from trouped.supervisor.config.config import Config
from trouped.supervisor.startup.data_directory import check_data_dir
from trouped.supervisor.volumes import mount_of

ETCD_WORKDIR: Final = "var/lib/etcd"
BITNAMI_DATA_DIR: Final = "bitnami/etcd/data"
ETCD_PLACES: Final = (ETCD_WORKDIR, "bitnami/etcd", "var/etcd", "etcd-data")


def on_mounted_volume(config: Config, sink: LogSink, root: Path = Path("/")) -> Config:
    """Move a new, relative data directory to where the other image would have it, if on a volume.

    Raises StartError if the member would start empty beside etcd's data.
    """
    if os.path.isabs(config.data_dir) or config.member_dir.exists():
        return config
    places = [root / ETCD_WORKDIR / config.data_dir]
    if "data-dir" not in config.explicit:
        places.append(root / BITNAMI_DATA_DIR)
    mounted = [path for path in places if mount_of(path).point != mount_of(root).point]
    used = [path for path in mounted if (path / "member" / "db").exists()]
    if not used:
        for place in ETCD_PLACES:
            for pattern in ("member/snap/db", "*/member/snap/db"):
                for database in (root / place).glob(pattern):
                    check_data_dir(database.parents[2])
    if not mounted:
        return config
    data_dir = str((used or mounted)[0])
    sink.log("info", "keeping the data on the mounted volume", **{"data-dir": data_dir})
    return replace(config, data_dir=data_dir)
