package storecheck

import (
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/natsd/stream"
)

// This file handles `unibusctl cluster refill`, which wipes a node's store. It copies the settings of interest streams
// and their consumers into the new store, so that the server has the consumers before the first message and drops none.
// See also restoreInterestSettings.

const (
	// formerStoreName is the directory next to the store, where `cluster refill` keeps the old store until the server
	// has started.
	formerStoreName = "damaged"
	// A second `cluster refill` within repeatedRefillTime keeps nothing, in case the settings were the problem.
	repeatedRefillTime = time.Hour
)

// keepInterestSettings creates a new store after `cluster refill` has moved the old one away, and copies the settings
// of replicated interest streams and their consumers into it. Without them, the server would drop the messages that it
// copies before it has recreated the consumers. It does nothing if the store exists.
func (s *Store) keepInterestSettings() error {
	oldRoot := filepath.Join(filepath.Dir(s.root), formerStoreName)
	if exists(s.root) || !exists(oldRoot) {
		return nil
	}

	// If the previous refill was recent and also kept the settings, keep nothing this time, in case they were the
	// problem.
	var oldState ResyncState
	_ = readJSON(resyncStatePath(oldRoot), &oldState) // an earlier release didn't write this file
	if oldState.KeptSettings && s.now().Sub(oldState.At) < repeatedRefillTime {
		return nil
	}

	if err := os.Mkdir(s.root, 0o700); err != nil {
		return err
	}
	state := &ResyncState{At: s.now().UTC(), KeptSettings: true}
	state.SafeCopies = s.copyInterestSettings(oldRoot) // the resync need not replace these replicas
	return s.saveResyncState(state)
}

// copyInterestSettings copies the settings of the replicated interest streams and their consumers from the store at
// oldRoot. It returns the IDs of the streams for which that has worked, and logs the others.
func (s *Store) copyInterestSettings(oldRoot string) (copied []string) {
	accounts, _ := listDir(oldRoot) // anything unreadable is treated as on a new disk
	for _, account := range accounts {
		names, _ := listDir(filepath.Join(oldRoot, account, "streams"))
		for _, name := range names {
			id := streamID(account, name)
			dir := filepath.Join(account, "streams", name)
			if !IsAccountStream(id) || !isReplicatedInterestStream(filepath.Join(oldRoot, dir)) {
				continue
			}

			if err := s.copyStreamSettings(filepath.Join(oldRoot, dir), filepath.Join(s.root, dir), name); err != nil {
				s.log.Warn("the settings of an interest stream are not kept", "stream", id, "err", err)
				_ = os.RemoveAll(filepath.Join(s.root, dir)) // if this fails, the server ignores a directory without stream settings
				continue
			}
			copied = append(copied, id)
		}
	}
	return copied
}

func isReplicatedInterestStream(streamDir string) bool {
	var config accountConfig
	err := readJSON(filepath.Join(streamDir, "meta.inf"), &config)
	return err == nil && config.Retention == interestRetention && config.Replicas >= stream.Replicas
}

// copyStreamSettings copies the settings of the named stream and its consumers from one stream directory to another.
func (s *Store) copyStreamSettings(from, to, name string) error {
	consumers, err := listDir(filepath.Join(from, "obs")) // nats-server keeps consumers in the directory obs
	if err != nil {
		return err
	}
	for _, consumer := range consumers {
		if err := s.copySettings(filepath.Join(from, "obs", consumer), filepath.Join(to, "obs", consumer), name+"/"+consumer); err != nil {
			return err
		}
	}

	// Copy the stream's settings last, so that the server never loads it with only some of its consumers.
	return s.copySettings(from, to, name)
}

// copySettings copies the settings of a stream or consumer, or returns errBadChecksum if they are corrupt. They are
// verified here because the server doesn't verify a consumer's settings. from and to are directories. hashKey is the
// name with which the server keys the checksum: "STREAM" or "STREAM/CONSUMER".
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
		atomicfile.Write(filepath.Join(to, "meta.sum"), checksum, 0o600, atomicfile.SyncFile),
		atomicfile.Write(filepath.Join(to, "meta.inf"), settings, 0o600, atomicfile.SyncFile),
		atomicfile.SyncDir(to),
	)
}

func settingsChecksum(hashKey string, settings []byte) string {
	h := newHash(hashKey)
	_, _ = h.Write(settings)
	return hex.EncodeToString(h.Sum(nil))
}
