package remote

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/storefault"
)

// LockedHost is a Host with the methods that change its node. Only a Lock makes one.
type LockedHost struct{ *host }

// host gives the field of LockedHost a name that other packages cannot set.
type host = Host

// Change is like Host.Run, for any function of the script.
func (h LockedHost) Change(ctx context.Context, words ...string) (ScriptOutput, error) {
	return h.call(ctx, words...)
}

// InstallChanges installs the files that Send has transferred, each atomically, and saves the replaced files in the backup
// named id. If it resumes an interrupted run, it returns the ID of that run's backup. verb is "place" for ordinary files and
// "renew" for certificates. A rollback restores renewed certificates only if their backup is named explicitly.
func (h LockedHost) InstallChanges(ctx context.Context, verb string, changes []Change, id string) (backup string, err error) {
	if !h.IsLocal() {
		output, err := h.Change(ctx, verb, id)
		return output.Get("backup"), err
	}
	for _, c := range changes { // all backups first: without space for them nothing changes
		if c.Action == "create" {
			continue
		}
		data, err := os.ReadFile(c.Target.Path)
		kept := filepath.Join(filepath.Dir(h.EtcDir), "backups", id, c.Name)
		if err == nil {
			err = os.MkdirAll(filepath.Dir(kept), 0o700)
		}
		if err == nil {
			err = term.WriteFile(kept, data, 0o600, true)
		}
		if err != nil {
			return "", fmt.Errorf("cannot back up the files being replaced on %s: %w", h.Name, err)
		}
	}
	for _, c := range changes {
		if err := c.write(h.EtcDir, c.Target.Path); err != nil {
			return "", err
		}
	}
	return id, nil
}

// WipeStore stops the services of a node, deletes the data of its nats-server, and
// starts the services again. It renames the whole store before it deletes it, so
// a call after an interruption never starts a server with half a store.
func (h LockedHost) WipeStore(ctx context.Context) error {
	if !h.IsLocal() {
		_, err := h.Change(ctx, "empty")
		return err
	}
	return h.runLocal(ctx, "empty")
}

// ReplaceReplica restarts the node with its replica of the stream moved aside. The node then rebuilds the replica from the
// other nodes.
func (h LockedHost) ReplaceReplica(ctx context.Context, stream string) error {
	if h.IsLocal() {
		return h.runLocal(ctx, "replace", stream)
	}
	_, err := h.Change(ctx, "replace", stream)
	return err
}

// ClearDamage clears the node's warning about a damaged replica of the stream, and deletes the files that were moved aside. If
// the server still uses the damaged files, it changes nothing and returns true.
func (h LockedHost) ClearDamage(ctx context.Context, stream string) (inUse bool, err error) {
	if h.IsLocal() {
		err = h.runLocal(ctx, "clear", stream)
	} else {
		_, err = h.Change(ctx, "store", "clear", stream)
	}
	if storefault.InUse.Matches(err) {
		return true, nil
	}
	return false, err
}

// OverrideWait tells the node to stop waiting for a missing node, and to recover the stream without it.
func (h LockedHost) OverrideWait(ctx context.Context, stream string) error {
	if h.IsLocal() {
		return h.runLocal(ctx, "recover", stream)
	}
	_, err := h.Change(ctx, "store", "recover", stream)
	return err
}

// AcceptDisk lets the node's server start on the files that it finds. It starts the server, unless the whole node is stopped.
func (h LockedHost) AcceptDisk(ctx context.Context) error {
	if h.IsLocal() {
		return h.runLocal(ctx, "accept-disk")
	}
	_, err := h.Change(ctx, "disk_accept")
	return err
}

// BeginJoin marks the machine as the new one, so that an interrupted run can go on.
func (h LockedHost) BeginJoin(ctx context.Context, replaces string) error {
	_, err := h.Change(ctx, "join_begin", replaces)
	return err
}

// EndJoin makes the machine a node like the others.
func (h LockedHost) EndJoin(ctx context.Context) error {
	_, err := h.Change(ctx, "join_end")
	return err
}

// Retire stops the node on a machine that it leaves, also for later boots. Its data stay.
func (h LockedHost) Retire(ctx context.Context) error {
	_, err := h.Change(ctx, "retire")
	return err
}

// runLocal runs `unibusctl local node VERB` for a node that lives in a local directory, and so has no systemd units.
func (h LockedHost) runLocal(ctx context.Context, verb string, args ...string) error {
	_, err := h.outputOfLocal(ctx, verb, args...)
	return err
}
