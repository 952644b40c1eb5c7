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
)

const (
	// maxJournalBytes is how much of the newest matching lines a node sends.
	maxJournalBytes = 8 << 20
	// maxLineSize is far above what a client can put into one line of the protocol.
	maxLineSize = 1 << 20
)

// Report is what the logs of the nodes have.
type Report struct {
	Entries []Entry  `json:"entries"` // the newest first
	Missing []string `json:"missing"` // nodes whose log could not be read
	Cut     []string `json:"cut"`     // nodes with so many lines that only the newest were read
}

// Read reads the logs of all hosts at once, from since on. A log that it cannot read is named in the error, and the report has the
// others.
func Read(ctx context.Context, hosts []*remote.Host, since time.Time) (Report, error) {
	logs := make([]nodeLog, len(hosts))
	var reading sync.WaitGroup
	for i, h := range hosts {
		logs[i] = nodeLog{node: h.Name, since: since, entries: tally{}}
		reading.Go(func() {
			if h.IsLocal() {
				logs[i].err = logs[i].readFiles(filepath.Join(filepath.Dir(h.EtcDir), "log", "nats.log"))
			} else {
				logs[i].err = logs[i].readJournal(ctx, h)
			}
			if logs[i].err == nil {
				logs[i].err = checkLogSettings(ctx, h)
			}
		})
	}
	reading.Wait()
	report := Report{Entries: []Entry{}, Missing: []string{}, Cut: []string{}}
	all := tally{}
	var firstErr error
	for _, l := range logs {
		if l.err != nil {
			report.Missing = append(report.Missing, l.node)
			firstErr = cmp.Or(firstErr, l.err)
		}
		if l.isCut {
			report.Cut = append(report.Cut, l.node)
		}
		for _, e := range l.entries {
			all.add(e)
		}
	}
	for _, e := range all {
		report.Entries = append(report.Entries, e)
	}
	slices.SortFunc(report.Entries, func(a, b Entry) int { return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.Subject, b.Subject)) })
	return report, firstErr
}

type tallyKey struct {
	kind                                    Kind
	client, account, subject, queue, stream string
}

// tally adds up the entries that have the same tallyKey.
type tally map[tallyKey]Entry

func (t tally) add(e Entry) {
	key := tallyKey{e.Kind, cmp.Or(e.NKey, e.Address), e.NATSAccount, e.Subject, e.Queue, e.Stream}
	other, isKnown := t[key]
	if !isKnown {
		t[key] = e
		return
	}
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
	node    string
	since   time.Time
	entries tally
	isCut   bool
	err     error

	dropped map[connection]bool
}

// connection identifies a connection. It includes the address, because a server reuses its connection IDs after a restart.
type connection struct{ address, cid string }

// isRepeatedDrop reports whether e is a further line about a slow consumer that has been counted. A server can log one drop twice:
// when too much is pending, and again when the write that was under way times out.
func (l *nodeLog) isRepeatedDrop(e Entry) bool {
	if e.Kind != SlowConsumer || e.cid == "" {
		return false
	}
	if l.dropped == nil {
		l.dropped = map[connection]bool{}
	}
	c := connection{e.Address, e.cid}
	isRepeated := l.dropped[c]
	l.dropped[c] = true
	return isRepeated
}

func (l *nodeLog) addLine(line string, at time.Time) {
	if at.Before(l.since) {
		return
	}
	if e, ok := parseLine(line); ok && !l.isRepeatedDrop(e) {
		e.Node = l.node
		e.First = at.UTC().Truncate(time.Millisecond)
		e.Last = e.First
		l.entries.add(e)
	}
}

func (l *nodeLog) readJournal(ctx context.Context, h *remote.Host) error {
	output, err := h.Run(ctx, "violations", strconv.FormatInt(max(0, l.since.Unix()), 10), strconv.Itoa(maxJournalBytes))
	l.addJournal(output)
	return err
}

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
	l.isCut = size >= maxJournalBytes
}

// readFiles reads the log of a server on this machine, after the older part that a rotation has left.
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

// systemZone returns the time zone of a local cluster's servers. They do not inherit TZ, which time.Local obeys.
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
