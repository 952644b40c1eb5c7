package storecheck

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"unibus.internal/internal/atomicfile"
)

// interestRetention is the retention of a stream that keeps a message only while a consumer wants it.
const interestRetention = "interest"

// restoreInterestSettings copies an interest stream's settings back into the store after they were quarantined with its
// messages. It does nothing for other streams.
//
// A server that finds no settings creates the stream before its consumers, and drops every message that it replays or
// copies in between, because no consumer wants it. With the settings in place, it loads the consumers first.
// test/upstream verifies both.
func (c *replicaCheck) restoreInterestSettings() error {
	r := c.replica
	awaitsResync := c.notice.State == StateQuarantined && !c.notice.Held // the files were set aside, and the server may run the replica
	if !awaitsResync || exists(filepath.Join(r.streamDir, "meta.inf")) {
		return nil
	}

	// Use the newest readable settings that belong to this stream, and not to an earlier one with the same name.
	for _, name := range []string{latestDir, firstDamageDir} { // the most recently quarantined files, then the earliest ones
		dir := c.quarantineDir(r.id(), name)
		settings, settingsErr := os.ReadFile(filepath.Join(dir, "settings"))
		checksum, checksumErr := os.ReadFile(filepath.Join(dir, "settings-sum"))
		var config accountConfig
		isReadable := errors.Join(settingsErr, checksumErr, json.Unmarshal(settings, &config)) == nil
		if !isReadable || !config.Created.Equal(r.App.Created) {
			continue
		}
		if config.Retention != interestRetention {
			return nil
		}

		// Write meta.inf last, so that the next check finishes an interrupted copy.
		if err := atomicfile.Write(filepath.Join(r.streamDir, "meta.sum"), checksum, 0o600, atomicfile.SyncFile); err != nil {
			return err
		}
		return errors.Join(atomicfile.Write(filepath.Join(r.streamDir, "meta.inf"), settings, 0o600, atomicfile.SyncFile), atomicfile.SyncDir(r.streamDir))
	}
	return nil
}
