package storecheck

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
)

// interestRetention is the retention of a stream that keeps a message only while a consumer wants it.
const interestRetention = "interest"

// restoreInterestSettings gives a replica of an interest stream the settings that were set aside with its messages.
//
// A server that finds no settings makes the stream before its consumers, and drops each message that it replays or copies in
// between, because no consumer wants it. With the settings it loads the consumers first. test/upstream verifies both.
func (c *replicaCheck) restoreInterestSettings() error {
	r := c.replica
	isToBeFilled := c.notice.State == StateQuarantined && !c.notice.Held
	if !isToBeFilled || exists(filepath.Join(r.streamDir, "meta.inf")) {
		return nil
	}
	for _, name := range []string{latestDir, firstDir} {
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
		// The settings come last, so that the next check finishes a copy that was interrupted.
		if err := writeFile(filepath.Join(r.streamDir, "meta.sum"), checksum, 0o600, true); err != nil {
			return err
		}
		return errors.Join(writeFile(filepath.Join(r.streamDir, "meta.inf"), settings, 0o600, true), syncDir(r.streamDir))
	}
	return nil
}
