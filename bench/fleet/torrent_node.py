"""One libtorrent peer: `torrent_node.py ADDRESS PORT`.

Reads commands from standard input, one JSON array per line:

    ["seed", TORRENT, PATH]            hash PATH, write TORRENT and seed it
    ["download", TORRENT, DIRECTORY]   download into DIRECTORY
    ["connect", ADDRESS, ...]          connect to other peers, which listen on the same port

Prints the monotonic time when it has started, when it has written a torrent and when a download is complete.
"""

import json
import sys
import threading
import time
from pathlib import Path

import libtorrent as lt

POLL_INTERVAL_S = 0.005
# Plain TCP, no discovery, and queues that are deep enough for fast links.
SETTINGS = {
    "alert_mask": 0,
    "enable_dht": False,
    "enable_lsd": False,
    "enable_upnp": False,
    "enable_natpmp": False,
    "enable_incoming_utp": False,
    "enable_outgoing_utp": False,
    "in_enc_policy": int(lt.enc_policy.disabled),
    "out_enc_policy": int(lt.enc_policy.disabled),
    "allow_multiple_connections_per_ip": True,
    "close_redundant_connections": False,
    "unchoke_slots_limit": -1,
    "connection_speed": 500,
    "smooth_connects": False,
    "aio_threads": 4,
    "hashing_threads": 2,
    "max_out_request_queue": 3000,
    "max_allowed_in_request_queue": 4000,
    "max_queued_disk_bytes": 256 << 20,
    "send_buffer_watermark": 16 << 20,
    "send_buffer_low_watermark": 1 << 20,
    "mixed_mode_algorithm": 0,
    "suggest_mode": 0,
}


def report() -> None:
    print(time.monotonic(), flush=True)


def report_when_complete(handle: lt.torrent_handle) -> None:
    while not handle.status().is_seeding:
        time.sleep(POLL_INTERVAL_S)
    report()


def write_torrent(torrent: Path, source: Path) -> None:
    files = lt.file_storage()
    lt.add_files(files, str(source))
    # A piece size of 0 lets libtorrent choose.
    creator = lt.create_torrent(files, 0, lt.create_torrent.v1_only)
    lt.set_piece_hashes(creator, str(source.parent))
    torrent.write_bytes(lt.bencode(creator.generate()))


def add_torrent(session: lt.session, torrent: Path, directory: Path, flags: int) -> lt.torrent_handle:
    parameters = lt.add_torrent_params()
    parameters.ti = lt.torrent_info(str(torrent))
    parameters.save_path = str(directory)
    parameters.flags = flags
    return session.add_torrent(parameters)


def main() -> None:
    address, port = sys.argv[1], int(sys.argv[2])
    session = lt.session({**SETTINGS, "listen_interfaces": f"{address}:{port}"})
    handle = None
    report()
    for line in sys.stdin:
        match json.loads(line):
            case ["seed", torrent, source]:
                write_torrent(Path(torrent), Path(source))
                report()
                handle = add_torrent(session, Path(torrent), Path(source).parent, lt.torrent_flags.seed_mode)
            case ["download", torrent, directory]:
                handle = add_torrent(session, Path(torrent), Path(directory), lt.torrent_flags.update_subscribe)
                threading.Thread(target=report_when_complete, args=(handle,), daemon=True).start()
            case ["connect", *peers] if handle is not None:
                for peer in peers:
                    handle.connect_peer((peer, port))
            case _:
                sys.exit(f"unexpected command: {line}")


if __name__ == "__main__":
    main()
