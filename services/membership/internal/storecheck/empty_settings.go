package storecheck

import (
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/bus/stream"
)

// This file gives the empty store of a refill the settings of its interest streams and their consumers. The server then has the
// consumers before the first message, and skips none: see restoreInterestSettings.

const (
	// formerStoreName is the directory beside the store to which a refill moves it, until the server has started.
	formerStoreName = "damaged"
	// repeatedRefillTime is the time within which a second refill keeps nothing, in case that the settings were the trouble.
	repeatedRefillTime = time.Hour
)

// keepInterestSettings makes the store, if there is none and a refill has just moved the former one away.
func (s *Store) keepInterestSettings() error {
	former := filepath.Join(filepath.Dir(s.root), formerStoreName)
	if exists(s.root) || !exists(former) {
		return nil
	}
	var before ResyncState
	_ = readJSON(resyncStatePath(former), &before) // an earlier release has written none
	if before.KeptSettings && s.now().Sub(before.At) < repeatedRefillTime {
		return nil
	}
	if err := os.Mkdir(s.root, 0o700); err != nil {
		return err
	}
	e := &ResyncState{At: s.now().UTC(), KeptSettings: true}
	accounts, _ := listDir(former) // what cannot be read is treated as on a new disk
	for _, account := range accounts {
		names, _ := listDir(filepath.Join(former, account, "streams"))
		for _, name := range names {
			id := streamID(account, name)
			dir := filepath.Join(account, "streams", name)
			if !IsAccountStream(id) || !isReplicatedInterestStream(filepath.Join(former, dir)) {
				continue
			}
			if err := s.copyStreamSettings(filepath.Join(former, dir), filepath.Join(s.root, dir), name); err != nil {
				s.log.Warn("the settings of an interest stream are not kept", "stream", id, "err", err)
				_ = os.RemoveAll(filepath.Join(s.root, dir)) // or the server ignores it, for lack of the stream's settings
				continue
			}
			e.SafeCopies = append(e.SafeCopies, id)
		}
	}
	return s.saveResyncState(e)
}

func isReplicatedInterestStream(streamDir string) bool {
	var config accountConfig
	err := readJSON(filepath.Join(streamDir, "meta.inf"), &config)
	return err == nil && config.Retention == interestRetention && config.Replicas >= stream.Replicas
}

// copyStreamSettings copies those of the stream last, so that the server never loads it with only some of its consumers.
func (s *Store) copyStreamSettings(from, to, name string) error {
	consumers, err := listDir(filepath.Join(from, "obs"))
	if err != nil {
		return err
	}
	for _, c := range consumers {
		if err := s.copySettings(filepath.Join(from, "obs", c), filepath.Join(to, "obs", c), name+"/"+c); err != nil {
			return err
		}
	}
	return s.copySettings(from, to, name)
}

// copySettings copies the settings of a stream or consumer if they are intact. The server does not verify those of a consumer.
func (s *Store) copySettings(from, to, hashKey string) error {
	settings, settingsErr := os.ReadFile(filepath.Join(from, "meta.inf"))
	checksum, checksumErr := os.ReadFile(filepath.Join(from, "meta.sum"))
	if err := errors.Join(settingsErr, checksumErr); err != nil {
		return err
	}
	if string(checksum) != settingsChecksum(hashKey, settings) {
		return errBadChecksum
	}
	return errors.Join(
		s.mkdir(to),
		writeFile(filepath.Join(to, "meta.sum"), checksum, 0o600, true),
		writeFile(filepath.Join(to, "meta.inf"), settings, 0o600, true),
		syncDir(to),
	)
}

func settingsChecksum(hashKey string, settings []byte) string {
	h := newHash(hashKey)
	_, _ = h.Write(settings)
	return hex.EncodeToString(h.Sum(nil))
}
