package main

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/bus/lease"
)

// This file checkpoints the position of the users stream on the node's disk, outside JetStream. A node
// that was down while the others came back with old data can then detect the rollback.

const (
	checkpointFile     = "newest.json"
	checkpointInterval = 10 * time.Second
	// idleCheckpointInterval is how often the checkpoint is saved while the users stream receives only barriers, the
	// writes with which services renew their leases. Barriers do not affect access, so an idle cluster need not save
	// more often.
	idleCheckpointInterval = 5 * time.Minute
)

// loadCheckpoint returns the position in the users stream that this node had reached before it last stopped. It returns
// the zero value if dir is empty or the file cannot be read; the other nodes may still have their checkpoints.
func loadCheckpoint(dir string, log *slog.Logger) (m lease.PersistedState) {
	if dir == "" {
		return m
	}
	data, err := os.ReadFile(filepath.Join(dir, checkpointFile))
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the checkpoint, so this node may miss a rollback", "err", err)
	}
	return m
}

// saveCheckpoints periodically saves this node's position in the users stream, as returned by memory, to a file in dir.
// It runs until ctx ends, and does nothing if dir is empty.
func saveCheckpoints(ctx context.Context, dir string, log *slog.Logger, memory func() lease.PersistedState) {
	if dir == "" {
		return
	}
	var saved lease.PersistedState
	lastErr := ""
	save := func() {
		m := memory()
		idle := ctx.Err() == nil && m.Record == saved.Record && m.Newest.At.Sub(saved.Newest.At).Abs() < idleCheckpointInterval
		if m == saved || m.Newest.Seq == 0 || idle {
			return
		}
		err := writeCheckpoint(filepath.Join(dir, checkpointFile), m)
		switch {
		case err == nil:
			saved = m
			lastErr = ""
		case err.Error() != lastErr:
			lastErr = err.Error()
			log.Warn("cannot save the checkpoint, so this node may miss a rollback after a restart", "err", err)
		}
	}
	runEvery(ctx, checkpointInterval, save)
	save()
}

// writeCheckpoint replaces the file durably. A power cut is when a rollback is most likely, and must not leave the file empty.
func writeCheckpoint(file string, m lease.PersistedState) error {
	data, err := json.Marshal(m)
	if err != nil {
		return err
	}
	draft, err := os.OpenFile(file+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = draft.Write(data)
	if err := errors.Join(err, draft.Sync(), draft.Close()); err != nil {
		return err
	}
	if err := os.Rename(draft.Name(), file); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(file))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
