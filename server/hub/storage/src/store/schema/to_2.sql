-- Migration from version 1 to 2: adds manifests. Those of existing blobs are built later, in the background.
ALTER TABLE versions ADD COLUMN manifest TEXT;
CREATE INDEX versions_uncut ON versions (content) WHERE content IS NOT NULL AND manifest IS NULL;
