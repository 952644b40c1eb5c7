package audit

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// Limits on one page of audit entries. They keep each request short, so that a rarely matching filter over a long log
	// takes many short requests instead of one very long one.
	maxPageBlocks   = 20_000
	maxPageTime     = time.Second
	maxPageSize     = 1000
	defaultPageSize = 100
	retryInterval   = 200 * time.Millisecond // pause after a cluster failure
)

// cursor is a position in the audit log: the stream sequence of a block and the index of
// an entry in it. The zero cursor is before all entries.
type cursor struct {
	Seq   uint64
	Index int
}

func (c cursor) String() string { return fmt.Sprintf("%d.%d", c.Seq, c.Index) }

// parseCursor parses a page cursor of the form "<seq>.<index>". An empty string is the zero cursor.
func parseCursor(s string) (cursor, error) {
	if s == "" {
		return cursor{}, nil
	}

	seqText, indexText, _ := strings.Cut(s, ".")

	// The bit sizes keep both numbers within range of the signed types. Formatting the cursor again rejects other
	// spellings, such as leading zeros.
	seq, seqErr := strconv.ParseUint(seqText, 10, 63)
	index, indexErr := strconv.ParseUint(indexText, 10, 15)
	c := cursor{seq, int(index)}
	if seqErr != nil || indexErr != nil || seq == 0 || c.String() != s {
		return cursor{}, bus.E(bus.Invalid,
			"the \"after\" parameter isn't a valid page cursor").
			WithHint("use the value of next from the previous page")
	}
	return c, nil
}

// KeyResolver maps a user named in an audit query to the nkeys under which that user appears in audit entries.
type KeyResolver func(user string) ([]string, error)

// query is a parsed bus.AuditQuery.
type query struct {
	bus.AuditQuery
	users, actors []string // nkeys; nil: anybody
	cursor        cursor   // exclusive
	stream        auditStream
	isForOwner    bool // only the entries that an owner of Account may read
}

// newQuery parses an audit query. It selects the stream, parses the cursor, and resolves the user and the actor to
// their nkeys. If resolveKeys is nil, they must already be nkeys.
func newQuery(request bus.AuditQuery, resolveKeys KeyResolver) (q query, err error) {
	q = query{AuditQuery: request, stream: mainStream}
	if q.Access { // the second stream, which has only the access changes
		q.stream = accessStream
	}

	if resolveKeys == nil {
		resolveKeys = func(user string) ([]string, error) { return []string{user}, nil }
	}

	if q.cursor, err = parseCursor(q.After); err != nil {
		return q, err
	}

	if q.User != "" {
		if q.users, err = resolveKeys(q.User); err != nil {
			return q, err
		}
	}
	if q.Actor != "" {
		q.actors, err = resolveKeys(q.Actor)
	}
	return q, err
}

// matches reports whether e passes all of the query's filters. Empty filters match everything, and an action that ends
// in * matches by prefix.
func (q *query) matches(e *bus.AuditEntry) bool {
	switch {
	case q.users != nil && !slices.Contains(q.users, e.User),
		q.actors != nil && !slices.Contains(q.actors, e.Actor),
		q.Kind != "" && !isOfKind(e, q.Kind),
		q.Account != "" && !e.IsAboutAccount(q.Account),
		q.isForOwner && !isVisibleToOwners(*e, q.Account),
		q.Result != "" && e.Result != q.Result,
		q.Room != "" && e.Room != q.Room,
		e.At.Before(q.Since),
		!q.Until.IsZero() && !e.At.Before(q.Until):
		return false
	}

	if prefix, isPattern := strings.CutSuffix(q.Action, "*"); isPattern {
		return strings.HasPrefix(e.Action, prefix)
	}
	return q.Action == "" || e.Action == q.Action
}

// mayMatchBlock reports whether an encoded block may have an entry that matches. Searching its text for the wanted user,
// actor, account and room is many times faster than decoding it, and rules out most blocks of a large cluster.
func (q *query) mayMatchBlock(data []byte) bool {
	if bytes.Contains(data, []byte(`\u`)) { // JSON can spell any name with such escapes
		return true
	}
	isInBlock := func(name string) bool { return bytes.Contains(data, []byte(name)) }
	return (q.users == nil || slices.ContainsFunc(q.users, isInBlock)) &&
		(q.actors == nil || slices.ContainsFunc(q.actors, isInBlock)) &&
		isInBlock(string(q.Account)) && isInBlock(string(q.Room))
}

// isOfKind reports whether e matches a query for kind. A query for denials also gets rejected logins, because users
// expect them there.
func isOfKind(e *bus.AuditEntry, kind bus.AuditKind) bool {
	isRefusedLogin := e.Kind == bus.AuditConnect && e.Result == "deny"
	return e.Kind == kind || (kind == bus.AuditDenial && isRefusedLogin)
}

// consumerConfig returns a consumer configuration that starts at the query's cursor, or else at its Since time, or else
// at the beginning of the log.
func (q *query) consumerConfig() nats.ConsumerConfig {
	switch {
	case q.cursor.Seq > 0:
		return nats.ConsumerConfig{
			DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: q.cursor.Seq,
			FilterSubject: q.stream.chainFilter(),
		}
	case !q.Since.IsZero():
		// A block is stored after its entries were created, but the writer's and the server's clocks may differ, so
		// start a little earlier.
		at := q.Since.Add(-2 * stream.ClockTolerance).UTC()
		return nats.ConsumerConfig{DeliverPolicy: nats.DeliverByStartTimePolicy, OptStartTime: &at, FilterSubject: q.stream.chainFilter()}
	}
	return nats.ConsumerConfig{DeliverPolicy: nats.DeliverAllPolicy, FilterSubject: q.stream.chainFilter()}
}

// forEachRecord calls visit for every entry of the audit block m that is after the query's cursor and matches its
// filters. If visit returns false, forEachRecord stops and returns false.
func (q *query) forEachRecord(m stream.Message, visit func(bus.AuditRecord) bool) bool {
	if !q.mayMatchBlock(m.Data) {
		return true
	}
	b, _, err := decodeBlock(m.Data)
	if err != nil {
		return true // skip a message that isn't a valid block; Verify reports it
	}

	for i := range b.Entries {
		isAfterCursor := m.Sequence > q.cursor.Seq || (m.Sequence == q.cursor.Seq && i > q.cursor.Index)
		if !isAfterCursor || !q.matches(&b.Entries[i]) {
			continue
		}
		if !visit(bus.AuditRecord{
			AuditEntry: b.Entries[i], Seq: m.Sequence, Index: i,
			Instance: strings.TrimPrefix(m.Subject, q.stream.prefix),
		}) {
			return false
		}
	}
	return true
}

// Read returns a page of the audit entries that match the query wanted, oldest first, and the cursor for the next page.
// Entries are stored in blocks, one block per stream message. The cursor is empty if Read has reached the end of the
// stream. A page may have fewer entries than the limit, or none, although more follow: a call reads at most 20,000
// blocks or for 1 s. After 2 s it fails with a bus.Unavailable error.
//
// Read returns the entries as they are stored; only Verify detects changed ones. With wanted.Newest, the page has the
// newest entries, still oldest first, and the next page has those before it.
//
// Entries identify users by nkey. If keys is nil, wanted.User and wanted.Actor must therefore be nkeys. All functions
// of this package are safe for concurrent use.
func Read(ctx context.Context, nc *nats.Conn, wanted bus.AuditQuery, keys KeyResolver) (records []bus.AuditRecord, next string, err error) {
	q, err := newQuery(wanted, keys)
	if err != nil {
		return nil, "", err
	}
	return readPage(ctx, nc, q)
}

// readPage returns a page of the entries that match q, and the cursor for the next page.
func readPage(ctx context.Context, nc *nats.Conn, q query) (records []bus.AuditRecord, next string, err error) {
	switch {
	case q.Limit < 0 || q.Limit > maxPageSize:
		return nil, "", bus.E(bus.Invalid, "the page size for the audit log must be 1 to %d entries, not %d", maxPageSize, q.Limit)
	case q.Limit == 0:
		q.Limit = defaultPageSize
	}

	ctx, cancel := context.WithTimeout(ctx, 2*maxPageTime)
	defer cancel()
	if q.Newest {
		return readNewest(ctx, nc, q)
	}

	// Read blocks until the stream ends, or until there is a reason to stop early. The callback returns true to get the
	// next block.
	records = []bus.AuditRecord{}
	started := time.Now()
	blocksRead := 0
	resumeAfter := q.cursor // the cursor for the next page
	stoppedEarly := false
	err = readMessages(ctx, nc, q.stream, q.consumerConfig(), func(m stream.Message) bool {
		// Add the block's matching entries. The first reason to stop is an entry that doesn't fit on the page. The
		// inner callback then returns false, and so does forEachRecord.
		stoppedEarly = !q.forEachRecord(m, func(r bus.AuditRecord) bool {
			if len(records) == q.Limit {
				return false
			}
			records = append(records, r)
			resumeAfter = cursor{r.Seq, r.Index}
			return true
		})
		if stoppedEarly {
			return false
		}

		// The block is finished, so the next page can start after its highest possible index.
		resumeAfter = cursor{m.Sequence, maxBlockEntries}
		blocksRead++
		// The second reason is that more blocks are pending, but this call has used up its blocks or its time.
		stoppedEarly = m.Pending > 0 && (blocksRead == maxPageBlocks || time.Since(started) > maxPageTime)
		return !stoppedEarly
	})
	if err != nil {
		return nil, "", err
	}

	if stoppedEarly {
		next = resumeAfter.String()
	}
	return records, next, nil
}

// maxPageBytes limits the total size of the messages that one call of Blocks returns. The last message may exceed the
// limit.
const maxPageBytes = 1 << 20

// Blocks returns a page of raw audit log messages whose sequence is greater than after, oldest first. It reads for at most
// 1 s. An empty list means that there are no more messages.
func Blocks(ctx context.Context, nc *nats.Conn, after uint64) (bus.AuditBlocks, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*maxPageTime)
	defer cancel()
	info, err := streamInfo(ctx, nc, mainStream)
	if err != nil {
		return bus.AuditBlocks{}, err
	}

	page := bus.AuditBlocks{Blocks: []bus.AuditBlock{}, First: info.State.FirstSeq, Last: info.State.LastSeq}
	if after >= page.Last {
		return page, nil
	}

	started := time.Now()
	size := 0
	config := nats.ConsumerConfig{
		DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: after + 1,
		FilterSubject: mainStream.chainFilter(),
	}
	err = readMessages(ctx, nc, mainStream, config, func(m stream.Message) bool {
		page.Blocks = append(page.Blocks, bus.AuditBlock{Seq: m.Sequence, Subject: m.Subject, Data: m.Data})
		size += len(m.Data)
		return size < maxPageBytes && time.Since(started) < maxPageTime
	})
	return page, err
}

// Heads returns the creation time of the audit stream, and a reference to the newest block of each service instance,
// sorted by instance. Each instance writes its own hash chain of blocks of audit entries. Backups store these
// references, so that their owner can later prove how far the audit log reached.
func Heads(ctx context.Context, nc *nats.Conn) (created time.Time, heads []stream.Record, err error) {
	info, err := streamInfo(ctx, nc, mainStream)
	if err != nil {
		return created, nil, err
	}

	newest := map[string]stream.Record{}
	err = replica.ReadLastPerSubject(ctx, nc, stream.Audit, mainStream.chainFilter(), func(m stream.Message) error {
		instance := strings.TrimPrefix(m.Subject, subjectPrefix)

		// Skip messages that aren't valid blocks of the instance in their subject.
		if b, _, err := decodeBlock(m.Data); err == nil && b.Instance == instance {
			if head, err := json.Marshal(blockRef{b.N, m.Sequence, hashOf(m.Data)}); err == nil { // the block's number in its chain, its stream sequence and its hash
				newest[instance] = stream.Record{Key: instance, Revision: m.Sequence, At: b.At, Value: head}
			}
		}
		return nil
	})

	for _, instance := range slices.Sorted(maps.Keys(newest)) {
		heads = append(heads, newest[instance])
	}
	return info.Created, heads, err
}

// readMessages calls handle with the messages of an audit stream, in order and without gaps, until handle returns
// false. It stops after the last stored one. After a cluster failure it resumes where it was.
// It returns an error only if ctx is canceled first.
func readMessages(
	ctx context.Context, nc *nats.Conn, source auditStream, config nats.ConsumerConfig, handle func(stream.Message) bool,
) error {
	readOnce := func() error {
		openCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
		reader, err := stream.Open(openCtx, nc, source.stream, "", config)
		cancel()
		if err != nil {
			return err
		}
		defer reader.Close()

		for m, err := range reader.Stored(ctx) {
			if err != nil {
				return err
			}

			// Remember where to resume if this attempt fails.
			config.DeliverPolicy = nats.DeliverByStartSequencePolicy
			config.OptStartSeq = m.Sequence + 1
			config.OptStartTime = nil
			if !handle(m) {
				break
			}
		}
		return nil
	}

	for {
		err := readOnce()
		if err == nil {
			return nil
		}
		if tick.Pause(ctx, retryInterval) != nil {
			return bus.E(bus.Unavailable, "the audit could not be read in time: %w", err)
		}
	}
}

// streamInfo fetches the current configuration and state of an audit stream.
func streamInfo(ctx context.Context, nc *nats.Conn, source auditStream) (*jetstream.StreamInfo, error) {
	js := stream.JetStream(nc)
	requestCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()

	s, err := js.Stream(requestCtx, source.stream)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the audit does not answer: %w", err)
	}
	return s.CachedInfo(), nil
}
