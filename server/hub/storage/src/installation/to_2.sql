-- Schema version 2: a blob can share the objects of earlier versions.

-- Hosts of older releases that are still running do not set this.
ALTER TABLE hosts ADD COLUMN schema_version bigint NOT NULL DEFAULT 1;

-- With a `layout`, the object has only part of its blob, and `packs` lists the keys that have the rest.
ALTER TABLE objects ADD COLUMN layout bytea, ADD COLUMN packs text[] COLLATE "C", ADD COLUMN retained_until timestamptz;
CREATE INDEX objects_by_pack ON objects USING gin (packs) WHERE packs IS NOT NULL;

-- A released object never becomes due while a blob lists it as a pack. Triggers enforce this for older hosts too.
CREATE FUNCTION keep_pack() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.retained_until = NEW.delete_after;
    IF EXISTS (SELECT FROM objects WHERE packs @> ARRAY [NEW.key] AND (content IS NOT NULL OR run IS NOT NULL)) THEN
        NEW.delete_after = 'infinity';
    END IF;
    RETURN NEW;
END
$$;
CREATE TRIGGER keep_pack BEFORE UPDATE OF delete_after ON objects FOR EACH ROW
    WHEN (NEW.size_bytes > 0 AND NEW.content IS NULL) EXECUTE FUNCTION keep_pack();

-- Makes the packs of a released blob due together with its own object. The locks order concurrent releases, so that the
-- last one sees that no user is left.
CREATE FUNCTION release_packs() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM objects WHERE key = ANY (OLD.packs) ORDER BY key FOR UPDATE;
    UPDATE objects SET delete_after = NEW.retained_until WHERE key = ANY (OLD.packs) AND content IS NULL;
    RETURN NULL;
END
$$;
CREATE TRIGGER release_packs AFTER UPDATE OF content ON objects FOR EACH ROW
    WHEN (OLD.packs IS NOT NULL AND OLD.content IS NOT NULL AND NEW.content IS NULL) EXECUTE FUNCTION release_packs();
