package backup

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// This file backs up and restores the audit log. A backup with messages has both of its streams. Other backups must stay
// small, so they have only the recent access changes.

// The parts with the audit log.
const (
	auditLogPart  = "audit_log"
	accessLogPart = "access_log"
)

// logPart names an audit stream and its part in a backup.
type logPart struct{ name, stream string }

// logParts has the access changes first, because they matter most if a restore is interrupted.
var logParts = []logPart{{accessLogPart, stream.Access}, {auditLogPart, stream.Audit}}

func isLogPart(part string) bool { return part == auditLogPart || part == accessLogPart }

// logSources returns the parts with the audit log for a backup that includes want. Writing them adds the differences
// between replicas to snap.
func logSources(ctx context.Context, nc *nats.Conn, snap *rescue.Snapshot, want Contents) (sources []partSource, err error) {
	if !want.Messages {
		recent, err := audit.RecentAccessChanges(ctx, nc)
		return recentLogSources(recent, snap.At), err
	}

	for _, p := range logParts {
		save := func(emit func(stream.Record) error) (stream.Extent, error) {
			differences, err := audit.Save(ctx, nc, p.stream, emit)
			snap.Differences = append(snap.Differences, differences...)
			return stream.Extent{}, err
		}
		sources = append(sources, partSource{name: p.name, stream: p.stream, created: snap.At, forEachRecord: save})
	}
	return sources, nil
}

// recentLogSources returns the part for the result of audit.RecentAccessChanges.
func recentLogSources(recent []stream.Record, at time.Time) []partSource {
	return snapshotSources(&rescue.Snapshot{Parts: []rescue.Part{{Name: accessLogPart, Stream: stream.Access, Created: at, Records: recent}}})
}

// RecentAccessChanges returns the end of the audit log of access changes.
func (v ViewSource) RecentAccessChanges(ctx context.Context) ([]stream.Record, error) {
	return audit.RecentAccessChanges(ctx, v.Config().Conn)
}

// savedLog returns the named part of the audit log, which it reads from the file each time.
func (r *Restorable) savedLog(part string) audit.SavedLog {
	records := r.logSpans[part] // empty in backups of rc.8 and earlier
	return audit.SavedLog{Signer: r.Signer, Records: func(visit func(stream.Record) error) error {
		for line, err := range decodeLines(io.NewSectionReader(r.payload, records.start, records.end-records.start)) {
			if err != nil {
				return err
			}
			if err := visit(stream.Record{Key: line.Key, Revision: line.Revision, Value: line.Data}); err != nil {
				return err
			}
		}
		return nil
	}}
}

// addLogLine extends the range of the payload that has the records of part.
func (d *decodedBackup) addLogLine(part string, line span) {
	if d.logSpans == nil {
		d.logSpans = map[string]span{}
	}
	if known, ok := d.logSpans[part]; ok {
		line.start = known.start
	}
	d.logSpans[part] = line
}

// addAccessLogOf makes a restore include the access changes in state, a newer backup whose file may be closed afterwards.
func (r *Restorable) addAccessLogOf(state *Restorable) error {
	var records []stream.Record
	err := state.savedLog(accessLogPart).Records(func(record stream.Record) error {
		records = append(records, record)
		return nil
	})

	r.newerAccessLogs = append(r.newerAccessLogs, audit.SavedLog{Signer: state.Signer, Records: func(visit func(stream.Record) error) error {
		for _, record := range records {
			if err := visit(record); err != nil {
				return err
			}
		}
		return nil
	}})
	return err
}

// restoreLog adds the backup's audit entries that the cluster is missing to its log.
func (r *Restorable) restoreLog(ctx context.Context, nc *nats.Conn, isDryRun bool) (reports []audit.RestoreReport, err error) {
	for _, p := range logParts {
		var logs []audit.SavedLog
		if _, hasPart := r.logSpans[p.name]; hasPart {
			logs = append(logs, r.savedLog(p.name))
		}
		if p.name == accessLogPart {
			logs = slices.Concat(logs, r.newerAccessLogs)
		}
		if len(logs) == 0 {
			continue
		}

		progress := longwork.Counter{What: p.name + ": processed"}
		report, err := audit.Restore(ctx, nc, p.stream, logs,
			audit.RestoreOptions{DryRun: isDryRun, Progress: func(bytes int) { progress.Add(ctx, int64(bytes)) }})
		if err != nil {
			return reports, err
		}
		reports = append(reports, report)
	}
	return reports, nil
}

// DescribeLog returns a line for each audit stream that says what the restore has added to it.
func (r Report) DescribeLog() (lines []string) {
	for _, log := range r.AuditLog {
		name, verb := "audit log", "added"
		if log.Stream == stream.Access {
			name = "audit log of access changes"
		}
		if r.DryRun {
			verb = "to add"
		}

		line := fmt.Sprintf("%s: missing entries %s: %d", name, verb, log.Written)
		if log.Omitted > 0 {
			line += fmt.Sprintf("; left out because they no longer fit: %d", log.Omitted)
		}
		lines = append(lines, line)
	}
	if r.AuditVerified != nil && *r.AuditVerified {
		lines = append(lines, "the restored audit log is intact")
	}
	return lines
}

// verifyLog checks the audit log after a drill, and sets report.AuditVerified. Findings don't fail the drill, because the
// backup is a faithful copy of a log that had them.
func verifyLog(ctx context.Context, nc *nats.Conn, report *Report, logf func(format string, args ...any)) error {
	if len(report.AuditLog) == 0 {
		return nil
	}

	defer longwork.Allow(ctx, 5*protocol.AuditVerifyTimeout)() // one machine does the work of three nodes
	result, err := audit.Verify(ctx, nc, nil /* any signer */)
	if err != nil {
		return fmt.Errorf("cannot verify the restored audit log: %w", err)
	}
	report.AuditVerified = &result.OK
	if !result.OK {
		logf("WARNING: the backup's audit log fails verification: %s. Check the cluster's log with `unibusctl audit verify`.",
			result.Findings[0].Problem)
	}
	return nil
}
