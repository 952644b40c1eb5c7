package remote

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
)

// These directories are beside a node's store. refill.sh has the same names.
const (
	// RetiredStoreName holds the old store while a refill restarts the node. The store check looks for it there.
	RetiredStoreName = "damaged"
	// OldStoresName holds the old stores from then on, until the new one has been compared with the other nodes.
	OldStoresName = "before-refill"
)

// OldStoresDir returns the directory on the node in which a refill keeps the old store.
func (h *Host) OldStoresDir() string { return path.Join(h.State, "jetstream", OldStoresName) }

// StoreUsage describes the space that a node's store takes.
type StoreUsage struct {
	Disk
	HasOldStores bool // an earlier refill hasn't deleted the store that it replaced
}

// StoreUsage measures the node's store and its disk.
func (h *Host) StoreUsage(ctx context.Context) (StoreUsage, error) {
	if h.IsLocal() {
		return measureLocalStore(filepath.Join(h.State, "jetstream"))
	}

	output, err := h.Run(ctx, "store_usage")
	if err != nil {
		return StoreUsage{}, err
	}
	disk, err := h.parseDisk(output.Get("store"))
	return StoreUsage{Disk: disk, HasOldStores: output.Get("kept") != ""}, err
}

func measureLocalStore(storeDir string) (usage StoreUsage, err error) {
	free, size, err := localfile.DiskSpace(storeDir)
	if err != nil {
		return usage, err
	}
	usage.FreeBytes = int64(free)
	usage.SizeBytes = int64(size)
	usage.HasOldStores = localfile.Exists(filepath.Join(storeDir, RetiredStoreName)) || localfile.Exists(filepath.Join(storeDir, OldStoresName))

	err = filepath.WalkDir(filepath.Join(storeDir, "jetstream"), func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // the running server keeps deleting files
		}
		if info, err := entry.Info(); err == nil {
			usage.UsedBytes += info.Size()
		}
		return nil
	})
	return usage, err
}

// DeleteOldStores deletes the stores that WipeStore has kept.
func (h LockedHost) DeleteOldStores(ctx context.Context) error {
	if !h.IsLocal() {
		_, err := h.Change(ctx, "delete_old_stores")
		return err
	}
	return errors.Join(os.RemoveAll(filepath.Join(h.State, "jetstream", RetiredStoreName)), os.RemoveAll(h.OldStoresDir()))
}

// Verification is the progress of a node in verifying the checksums of its replicas.
type Verification struct {
	IsDone    bool
	ReadBytes int64
	Damaged   []string // the streams whose replica is corrupt
	Unchecked string   // why some files can't be verified, if any

	since string // when it began, by the node's clock
}

// VerifyStore takes the next step in verifying the node's replica of a stream, or all its replicas if stream is empty.
// previous is the result of the step before, or the zero value. The node reports and repairs any damage that this finds.
func (h *Host) VerifyStore(ctx context.Context, stream string, previous Verification) (Verification, error) {
	args := []string{cmp.Or(previous.since, "0")}
	if stream != "" {
		args = append(args, stream)
	}
	output, err := h.verifyStore(ctx, args)
	if err != nil {
		return previous, err
	}

	isDone, err := strconv.ParseBool(output.Get("done"))
	if err != nil {
		return previous, bus.E(bus.Internal, "%s: cannot parse the result of verifying its store: %w", h.Name, err)
	}
	readBytes, _ := strconv.ParseInt(output.Get("read"), 10, 64) // an earlier release reads nothing
	return Verification{
		IsDone: isDone, ReadBytes: readBytes, Damaged: output.All("damaged"), Unchecked: output.Get("unchecked"), since: output.Get("since"),
	}, nil
}

func (h *Host) verifyStore(ctx context.Context, args []string) (ScriptOutput, error) {
	if !h.IsLocal() {
		return h.Run(ctx, append([]string{"store_verify"}, args...)...)
	}
	output, err := h.outputOfLocal(ctx, "verify", args...)
	return strings.Split(output, "\n"), err
}
