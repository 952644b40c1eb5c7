package audit

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// This file appends the audit log in a backup to the cluster's log. restored.go has the format.

const (
	// headroomDivisor says which fraction of a stream a restore leaves free, so that it pushes out no entry.
	headroomDivisor = 16
	// packingOverhead is an upper bound on the bytes that pack adds to a block.
	packingOverhead = 80
	// restoreWriteTimeout limits the wait for one block to be stored. It covers several leader elections.
	restoreWriteTimeout = time.Minute
)

// SavedLog is one audit stream in a backup.
type SavedLog struct {
	Signer string // the key that signed the backup
	// Records calls visit for each record from Save or RecentAccessChanges. Every call starts again at the first one.
	Records func(visit func(stream.Record) error) error
}

// RestoreOptions control Restore.
type RestoreOptions struct {
	DryRun   bool
	Progress func(bytes int) // called for each message that is read, from the cluster or the backup
}

// RestoreReport is the result of Restore, or of its plan.
type RestoreReport struct {
	Stream  string `json:"stream"`
	Written int    `json:"written" doc:"The number of entries that the cluster's log was missing, and that the restore adds."`
	Omitted int    `json:"omitted" doc:"The number of older entries that don't fit into the cluster's log."`
}

// Restore appends the blocks of logs that the named audit stream doesn't have. It removes and overwrites nothing: if not
// all of them fit, it leaves out the oldest. logs must be sorted oldest first. After an error, call it again to continue.
func Restore(ctx context.Context, nc *nats.Conn, name string, logs []SavedLog, o RestoreOptions) (RestoreReport, error) {
	target := streamNamed(name)
	r := &restorer{target: target, logs: logs, progress: o.Progress, report: RestoreReport{Stream: name}}
	missingBytes, err := r.findMissing(func(visit func(stream.Record)) error {
		config := nats.ConsumerConfig{DeliverPolicy: nats.DeliverAllPolicy}
		return readMessages(ctx, nc, target, config, func(m stream.Message) bool { visit(recordOf(m)); return true })
	})
	if err != nil || missingBytes == 0 {
		return r.report, err
	}

	info, err := streamInfo(ctx, nc, target)
	if err != nil {
		return r.report, err
	}
	freeBytes := info.Config.MaxBytes - info.Config.MaxBytes/headroomDivisor - int64(info.State.Bytes)

	w := newWriter(Config{Conn: nc, Instance: RestoreChain}, target)
	err = r.appendMissing(missingBytes-freeBytes, func(b *inflightBlock) error {
		if o.DryRun {
			return ctx.Err()
		}
		writeCtx, cancel := context.WithTimeout(ctx, restoreWriteTimeout)
		defer cancel()
		w.inflight = b
		if isStored := w.writeBlock(writeCtx); !isStored {
			return bus.E(bus.Unavailable, "the audit log cannot be restored, because stream %s accepts no entries: %w", name, writeCtx.Err()).
				WithHint("unibusctl cluster status, and then repeat the command to continue")
		}
		return nil
	})
	return r.report, err
}

// blockID identifies a block by its content. Sequences won't do, because each log has its own.
type blockID [16]byte

func idOf(m bus.AuditBlock) blockID {
	sum := sha256.Sum256(m.Data)
	return blockID(sum[:16])
}

// restorer decides what Restore writes. It does no I/O of its own.
type restorer struct {
	target   auditStream
	logs     []SavedLog
	progress func(bytes int)
	missing  map[blockID]int32 // the size of each block that only the backup has
	report   RestoreReport
}

// originalsIn returns the audit blocks in a stored message, as they were first written, and the log that they are from.
//
// An ordinary message is itself one block, from readFrom, the log in which the message was found. A message that an
// earlier restore wrote packs blocks of another log, and names that log.
func (r *restorer) originalsIn(record stream.Record, readFrom origin) (origin, []bus.AuditBlock) {
	asOneBlock := []bus.AuditBlock{{Seq: record.Revision, Subject: record.Key, Data: record.Value}}
	isFromRestore := record.Key == r.target.prefix+RestoreChain
	if !isFromRestore {
		return readFrom, asOneBlock
	}

	earlierLog, blocks, err := unpack(r.target, record.Value)
	if err != nil { // treat a message that can't be unpacked like an ordinary one
		return readFrom, asOneBlock
	}
	return earlierLog, blocks
}

// forEachSaved calls visit for each original block in the backup.
func (r *restorer) forEachSaved(visit func(from origin, m bus.AuditBlock) error) error {
	for i, log := range r.logs {
		err := log.Records(func(record stream.Record) error {
			r.progress(len(record.Value))
			from, blocks := r.originalsIn(record, origin{Signer: log.Signer})
			from.Run += "/" + strconv.Itoa(i) // there may be a gap between two backups
			for _, m := range blocks {
				if err := visit(from, m); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// findMissing sets r.missing, and returns the size of those blocks. readPresent visits the cluster's messages.
func (r *restorer) findMissing(readPresent func(visit func(stream.Record)) error) (bytes int64, err error) {
	r.missing = map[blockID]int32{}
	err = r.forEachSaved(func(_ origin, m bus.AuditBlock) error {
		r.missing[idOf(m)] = int32(len(m.Data) + packingOverhead)
		return nil
	})
	if err != nil {
		return 0, err
	}

	err = readPresent(func(record stream.Record) {
		r.progress(len(record.Value))
		_, blocks := r.originalsIn(record, origin{})
		for _, m := range blocks {
			delete(r.missing, idOf(m))
		}
	})
	for _, size := range r.missing {
		bytes += int64(size)
	}
	return bytes, err
}

// appendMissing packs the missing blocks, except for the first excessBytes, and passes the results to write.
func (r *restorer) appendMissing(excessBytes int64, write func(*inflightBlock) error) error {
	var pending *inflightBlock
	pendingBytes := 0
	flush := func() error {
		if pending == nil {
			return nil
		}
		if err := write(pending); err != nil {
			return err
		}
		r.report.Written += len(pending.entries)
		pending = nil
		pendingBytes = 0
		return nil
	}

	runs := map[origin]origin{} // the stretch that each log in the backup is being written to
	err := r.forEachSaved(func(from origin, m bus.AuditBlock) error {
		id := idOf(m)
		size, isMissing := r.missing[id]
		delete(r.missing, id)
		if !isMissing {
			delete(runs, from) // the next block follows a gap
			return nil
		}

		entries, rest := pack(r.target, m)
		if excessBytes > 0 {
			excessBytes -= int64(size)
			r.report.Omitted += len(entries)
			return nil
		}

		if _, hasRun := runs[from]; !hasRun {
			runs[from] = origin{Run: rand.Text(), Signer: from.Signer}
		}
		packedBytes := int(size) + len(rest.Raw)/3 // base64 adds a third
		fits := pending != nil && pending.restored.origin == runs[from] &&
			pendingBytes+packedBytes <= maxBlockSize && len(pending.entries)+len(entries) <= maxBlockEntries
		if !fits {
			if err := flush(); err != nil {
				return err
			}
			pending = &inflightBlock{restored: &restoredBlocks{origin: runs[from]}}
		}
		pending.entries = append(pending.entries, entries...)
		pending.restored.Blocks = append(pending.restored.Blocks, rest)
		pendingBytes += packedBytes
		return nil
	})
	if err != nil {
		return err
	}
	return flush()
}
