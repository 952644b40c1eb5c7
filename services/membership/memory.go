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

// This file keeps on the disk of a node, outside the streams, how far the stream of the
// users had come. A node that was off while the others came back with old data can then
// still contradict them.

const (
	memoryFile    = "newest.json"
	rememberEvery = 10 * time.Second
	// barriersEvery is the interval while only barriers are new. Nobody's access depends on
	// them, and a cluster at rest has no reason to write more.
	barriersEvery = 5 * time.Minute
)

// recall returns what this node had seen before its last stop. Without a directory, or a
// readable file, it returns nothing: the other nodes may still remember.
func recall(dir string, log *slog.Logger) (m lease.Memory) {
	if dir == "" {
		return m
	}
	data, err := os.ReadFile(filepath.Join(dir, memoryFile))
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("this node does not know how far the records had come", "err", err)
	}
	return m
}

// remember keeps the newest place until ctx ends.
func remember(ctx context.Context, dir string, log *slog.Logger, memory func() lease.Memory) {
	if dir == "" {
		return
	}
	var kept lease.Memory
	said := ""
	keep := func() {
		m := memory()
		resting := ctx.Err() == nil && m.Record == kept.Record && m.Newest.At.Sub(kept.Newest.At).Abs() < barriersEvery
		if m == kept || m.Newest.Seq == 0 || resting {
			return
		}
		err := replace(filepath.Join(dir, memoryFile), m)
		switch {
		case err == nil:
			kept, said = m, ""
		case err.Error() != said:
			said = err.Error()
			log.Warn("this node forgets at its next start how far the records had come", "err", err)
		}
	}
	every(ctx, rememberEvery, keep)
	keep()
}

func replace(file string, m lease.Memory) error {
	data, err := json.Marshal(m)
	if err == nil {
		err = os.WriteFile(file+".new", data, 0o600)
	}
	if err == nil {
		err = os.Rename(file+".new", file)
	}
	return err
}
