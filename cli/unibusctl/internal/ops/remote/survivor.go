package remote

import (
	"context"
	"encoding/base64"
	"fmt"
	"strconv"
	"time"

	"unibus.internal/bus"
)

// StoreCopy is the directory to which a survivor's store is copied before two lost nodes are replaced.
const StoreCopy = "/var/tmp/unibus-copy"

// SurvivorState shows how far a replacement of the two other nodes has got on the survivor.
type SurvivorState struct {
	Record    []byte    // what SaveSurvivorRecord has stored; nil unless a replacement is unfinished
	IsCopying bool      // the store is being copied
	CopiedAt  time.Time // when StoreCopy was completed; zero if it doesn't exist
}

// HasCopy reports whether StoreCopy exists.
func (s SurvivorState) HasCopy() bool { return !s.CopiedAt.IsZero() }

// SurvivorState asks the node about an unfinished replacement of the two other nodes.
func (h *Host) SurvivorState(ctx context.Context) (SurvivorState, error) {
	output, err := h.Run(ctx, "survivor_state")
	if err != nil {
		return SurvivorState{}, err
	}

	state := SurvivorState{IsCopying: output.Get("copying") != ""}
	if seconds, err := strconv.ParseInt(output.Get("copied"), 10, 64); err == nil {
		state.CopiedAt = time.Unix(seconds, 0)
	}
	if record := output.Get("record"); record != "" {
		if state.Record, err = base64.StdEncoding.DecodeString(record); err != nil {
			return state, bus.E(bus.Internal, "%s: cannot decode the record of its streams: %w", h.Name, err)
		}
	}
	return state, nil
}

// SurvivorDisks describes the file systems of the node's store and of StoreCopy. The used bytes of the latter are
// those of an unfinished copy.
func (h *Host) SurvivorDisks(ctx context.Context) (store, storeCopy Disk, err error) {
	output, err := h.Run(ctx, "survivor_disks")
	if err != nil {
		return store, storeCopy, err
	}

	if store, err = h.parseDisk(output.Get("store")); err != nil {
		return store, storeCopy, err
	}
	storeCopy, err = h.parseDisk(output.Get("copy"))
	return store, storeCopy, err
}

// parseDisk parses what the node script's machine_disk prints.
func (h *Host) parseDisk(line string) (disk Disk, err error) {
	if _, err := fmt.Sscan(line, &disk.SizeBytes, &disk.FreeBytes, &disk.UsedBytes, &disk.Device); err != nil {
		return disk, bus.E(bus.Internal, "%s: cannot parse the host's report of its disks: %w", h.Name, err)
	}

	// The host reports sizes in KiB.
	disk.SizeBytes <<= 10
	disk.FreeBytes <<= 10
	disk.UsedBytes <<= 10
	return disk, nil
}

// SaveSurvivorRecord stores record on the node, where it marks a replacement of the two other nodes as unfinished.
func (h LockedHost) SaveSurvivorRecord(ctx context.Context, record []byte) error {
	_, err := h.Change(ctx, "survivor_save", base64.StdEncoding.EncodeToString(record))
	return err
}
