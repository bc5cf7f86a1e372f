"""Uses a server through the client that openapi-python-client has generated. `alice/site` must have a policy."""

import sys
from io import BytesIO

from generated import AuthenticatedClient, models
from generated.api.files import files_download, files_upload
from generated.api.machines import machines_rollout
from generated.api.names import names_download_name, names_publish
from generated.types import File

CONTENT = bytes(range(256))


def content() -> File:
    return File(payload=BytesIO(CONTENT), file_name="data.png", mime_type="image/png")


def main(url: str) -> None:
    client = AuthenticatedClient(
        url,
        token="alice",
        prefix="",
        auth_header_name="X-User-Id",
        raise_on_unexpected_status=True,
    )

    uploaded = files_upload.sync(client=client, body=models.UploadForm(uploaded=content()))
    assert isinstance(uploaded, models.FileOut), uploaded
    assert files_download.sync(uploaded.id, client=client).payload.read() == CONTENT
    assert files_download.sync(uploaded.id, client=client, range_="bytes=0-9").payload.read() == CONTENT[:10]

    published = names_publish.sync("data/raw", client=client, body=content())
    assert isinstance(published, models.PublishOut), published
    assert names_download_name.sync("data/raw", client=client).payload.read() == CONTENT
    assert names_download_name.sync("absent", client=client).status == 404

    status = machines_rollout.sync(published.id, client=client)
    assert (status.version, status.size_bytes) == (1, len(CONTENT)), status

    candidate = names_publish.sync("site", client=client, body=content(), allow_kind_change=True)
    assert isinstance(candidate, models.CandidateOut), candidate
    assert candidate.stages.version == 2, candidate


if __name__ == "__main__":
    main(sys.argv[1])
