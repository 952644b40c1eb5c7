// Package serverlog searches the nodes' nats-server logs for client problems, and for why a server has failed.
package serverlog

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/logline"
)

const (
	// maxJournalBytes limits how much of its journal a node sends. It sends the newest matching lines.
	maxJournalBytes = 8 << 20
	// maxLineSize is far above what a client can put into one line of the protocol.
	maxLineSize = 1 << 20
)

// Report summarizes the client problems in the nodes' logs.
type Report struct {
	Entries []logline.Entry `json:"entries" doc:"The errors, newest first. Repeats of the same error are combined."`
	Missing []string        `json:"missing" doc:"Nodes whose log is unreadable or is written somewhere else. If there are any, the exit code is 3."`
	Cut     []string        `json:"cut" doc:"Nodes whose log was so long that only the latest 8 MiB were read."`
}

// Read searches the server logs of all hosts concurrently for client problems since the given time. If a log can't be
// read, it returns the first such error together with a report on the remaining logs.
func Read(ctx context.Context, hosts []*remote.Host, since time.Time) (Report, error) {
	logs := make([]nodeLog, len(hosts))
	var readers sync.WaitGroup
	for i, h := range hosts {
		logs[i] = nodeLog{node: h.Name, since: since, entries: tally{}}
		readers.Go(func() {
			if h.IsLocal() {
				logs[i].err = logs[i].readFiles(filepath.Join(filepath.Dir(h.EtcDir), "log", "nats.log"))
			} else {
				logs[i].err = logs[i].readJournal(ctx, h)
			}

			// A log that was read can still be useless if the server is set not to log these problems there.
			if logs[i].err == nil {
				logs[i].err = checkLogSettings(ctx, h)
			}
		})
	}
	readers.Wait()

	// Merge the nodes' entries.
	report := Report{Entries: []logline.Entry{}, Missing: []string{}, Cut: []string{}}
	merged := tally{}
	var firstErr error
	for _, log := range logs {
		if log.err != nil {
			report.Missing = append(report.Missing, log.node)
			firstErr = cmp.Or(firstErr, log.err)
		}
		if log.isTruncated {
			report.Cut = append(report.Cut, log.node)
		}
		for _, e := range log.entries {
			merged.add(e)
		}
	}

	for _, e := range merged {
		report.Entries = append(report.Entries, e)
	}
	slices.SortFunc(report.Entries, func(a, b logline.Entry) int { return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.Subject, b.Subject)) })
	return report, firstErr
}

type tallyKey struct {
	kind                                    logline.Kind
	client, account, subject, queue, stream string
}

// tally adds up the entries that have the same tallyKey.
type tally map[tallyKey]logline.Entry

// add merges e into the entry for the same problem of the same client, which is identified by its nkey, or else its
// address. The counts are summed, and the details come from the later of the two.
func (t tally) add(e logline.Entry) {
	key := tallyKey{e.Kind, cmp.Or(e.NKey, e.Address), e.NATSAccount, e.Subject, e.Queue, e.Stream}
	other, isKnown := t[key]
	if !isKnown {
		t[key] = e
		return
	}

	// Make e the later entry.
	if other.Last.After(e.Last) {
		e, other = other, e
	}
	e.Count += other.Count
	if other.First.Before(e.First) {
		e.First = other.First
	}
	t[key] = e
}

// nodeLog is what has been read of one node's log.
type nodeLog struct {
	node        string
	since       time.Time
	entries     tally
	isTruncated bool // only the newest lines were read
	err         error

	dropped map[connection]bool // slow consumers that have already been counted
}

// connection identifies a connection. It includes the address, because a server reuses its connection IDs after a restart.
type connection struct{ address, cid string }

// isRepeatedDrop reports whether e is about a slow consumer that has already been counted, and remembers the
// connection. A server can log one drop twice: when too much is pending, and again when the write that was under way
// times out.
func (l *nodeLog) isRepeatedDrop(e logline.Entry) bool {
	if e.Kind != logline.SlowConsumer || e.CID == "" {
		return false
	}
	if l.dropped == nil {
		l.dropped = map[connection]bool{}
	}

	c := connection{e.Address, e.CID}
	isRepeated := l.dropped[c]
	l.dropped[c] = true
	return isRepeated
}

// addLine counts a line that was logged at the given time, if it is recent enough and reports a client problem.
func (l *nodeLog) addLine(line string, at time.Time) {
	if at.Before(l.since) {
		return
	}
	if e, ok := logline.Parse(line); ok && !l.isRepeatedDrop(e) {
		e.Node = l.node
		e.First = at.UTC().Truncate(time.Millisecond)
		e.Last = e.First
		l.entries.add(e)
	}
}

// readJournal fetches the relevant lines from a node's systemd journal over ssh, and counts them.
func (l *nodeLog) readJournal(ctx context.Context, h *remote.Host) error {
	output, err := h.Run(ctx, "violations", strconv.FormatInt(max(0, l.since.Unix()), 10), strconv.Itoa(maxJournalBytes))
	l.addJournal(output)
	return err
}

// addJournal counts the client problems in the journal lines that the remote script has printed, each with the prefix
// "log ". It also notes whether they reached maxJournalBytes, at which the script cuts them off.
func (l *nodeLog) addJournal(output remote.ScriptOutput) {
	size := 0
	for _, text := range output {
		line, isLog := strings.CutPrefix(text, "log ")
		if !isLog {
			continue
		}
		size += len(line) + len("\n")
		if at, ok := journalTime(line); ok {
			l.addLine(line, at)
		}
	}
	l.isTruncated = size >= maxJournalBytes
}

// readFiles reads the log of a server on this host. It starts with the older file that log rotation has left, if there
// is one.
func (l *nodeLog) readFiles(path string) error {
	zone := systemZone()
	err := l.readFile(path+".1", zone)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = l.readFile(path, zone)
	}
	if err != nil {
		return bus.E(bus.Unavailable, "cannot read the log of node %s: %w", l.node, err)
	}
	return nil
}

// readFile counts the client problems in one log file, whose timestamps are in zone. Lines without a timestamp are
// skipped.
func (l *nodeLog) readFile(path string, zone *time.Location) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()

	lines := bufio.NewScanner(f)
	lines.Buffer(nil, maxLineSize)
	for lines.Scan() {
		if at, ok := fileTime(lines.Text(), zone); ok {
			l.addLine(lines.Text(), at)
		}
	}
	return lines.Err()
}

// systemZone returns the host's time zone, or UTC if it is unknown. A local cluster's servers log in that zone.
// time.Local may differ, because it follows the TZ variable, which the servers don't inherit.
func systemZone() *time.Location {
	data, err := os.ReadFile("/etc/localtime")
	if err != nil {
		return time.UTC
	}
	zone, err := time.LoadLocationFromTZData("system", data)
	if err != nil {
		return time.UTC
	}
	return zone
}
