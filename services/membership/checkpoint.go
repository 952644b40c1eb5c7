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

	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/control/lease"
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

// loadCheckpoint returns the position in the users stream that this node had reached before it last stopped, which
// reveals whether the cluster has rolled back to old data. It returns the zero value if no directory is configured or
// the file cannot be read. The other nodes may still have their checkpoints.
func loadCheckpoint(dir string, log *slog.Logger) (state lease.PersistedState) {
	if dir == "" {
		return state
	}

	state, err := readCheckpoint(filepath.Join(dir, checkpointFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the checkpoint, so this node may miss a rollback", "err", err)
	}
	return state
}

// saveCheckpoints periodically saves this node's position in the users stream, as returned by currentState, to a file
// in dir. After a restart, that position reveals whether the cluster has rolled back to old data. It runs until ctx is
// canceled, and does nothing if dir is empty.
func saveCheckpoints(ctx context.Context, dir string, log *slog.Logger, currentState func() lease.PersistedState) {
	if dir == "" {
		return
	}

	var saved lease.PersistedState
	lastErr := ""
	save := func() {
		state := currentState()

		// state.Record is the position of the newest access record. If it hasn't changed, only lease renewals have
		// advanced the stream. Save those less often, except at shutdown.
		isIdle := ctx.Err() == nil && state.Record == saved.Record && state.Newest.At.Sub(saved.Newest.At).Abs() < idleCheckpointInterval
		if state == saved || state.Newest.Seq == 0 || isIdle {
			return
		}

		err := writeCheckpoint(filepath.Join(dir, checkpointFile), state)
		switch {
		case err == nil:
			saved = state
			lastErr = ""
		case err.Error() != lastErr: // log each error only once
			lastErr = err.Error()
			log.Warn("cannot save the checkpoint, so this node may miss a rollback after a restart", "err", err)
		}
	}

	runEvery(ctx, checkpointInterval, save)
	save() // once more at shutdown
}

func readCheckpoint(file string) (state lease.PersistedState, err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return state, err
	}
	err = json.Unmarshal(data, &state)
	return state, err
}

// writeCheckpoint replaces file with state, atomically and durably. A rollback is most likely after a power failure,
// which therefore must not leave the file empty.
func writeCheckpoint(file string, state lease.PersistedState) error {
	data, err := json.Marshal(state)
	if err != nil {
		return err
	}

	return atomicfile.Write(file, data, 0o600, atomicfile.SyncFileAndDir)
}
