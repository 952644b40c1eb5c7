package ui

import (
	"cmp"
	"context"
	"encoding/hex"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/streamclient"
)

const (
	storedPageSize    = 20       // messages, subjects or keys
	maxDumpBytes      = 512      // of a binary payload
	maxBytesPerPage   = 32 << 20 // a page ends early after reading this many
	maxListedSubjects = 100_000  // the server's limit for one response
	streamReadTimeout = 20 * time.Second
)

// streamReader reads pages of a stream's messages and subjects.
type streamReader struct{ *streamclient.Client }

// get returns the message that q selects, or nil if there is none.
func (r *streamReader) get(ctx context.Context, q streamclient.Query) (*storedMessage, error) {
	m, err := r.Get(ctx, q)
	if m == nil {
		return nil, err
	}
	return newStoredMessage(m.Seq, m.Time, m.Subject, m.Header, m.Data), nil
}

// storedMessage is a message in an application account's stream, truncated to what the page shows.
type storedMessage struct {
	Seq      uint64      `json:"seq"`
	At       time.Time   `json:"at"`
	Subject  string      `json:"subject"`
	Text     string      `json:"text"`
	Exact    string      `json:"exact,omitempty"` // see displayText
	Dump     string      `json:"dump,omitempty"`  // the beginning of a binary payload, in hexadecimal
	Size     int         `json:"size"`
	Complete bool        `json:"whole"`
	Headers  [][2]string `json:"headers"`
	Removal  string      `json:"removal,omitempty"` // in a bucket: deleted, purged or expired
}

// newStoredMessage converts a stream message for display, as truncated text or a hex dump.
func newStoredMessage(seq uint64, at time.Time, subject string, header nats.Header, data []byte) *storedMessage {
	m := &storedMessage{Seq: seq, At: at, Subject: subject, Size: len(data), Headers: append([][2]string{}, listHeaders(header)...)}
	if text, isText := truncateText(data); isText {
		m.Text, m.Exact = displayText(text)
		m.Complete = len(text) == len(data)
	} else {
		m.Dump = hex.Dump(data[:min(len(data), maxDumpBytes)])
		m.Complete = len(data) <= maxDumpBytes
	}

	// Recognize the markers that a KV bucket stores for removed keys.
	m.Removal = cmp.Or(
		map[string]string{"DEL": "deleted", "PURGE": "purged"}[header.Get("KV-Operation")],
		map[string]string{"MaxAge": "expired", "Purge": "purged", "Remove": "deleted"}[header.Get("Nats-Marker-Reason")])
	return m
}

// truncateText returns up to maxTextBytes of data without splitting a character. isText reports whether that is valid
// UTF-8 without binary control characters.
func truncateText(data []byte) (text string, isText bool) {
	end := min(len(data), maxTextBytes)
	for end < len(data) && end > maxTextBytes-utf8.UTFMax && !utf8.RuneStart(data[end]) {
		end--
	}
	text = string(data[:end])

	const escape = 0x1b // coloured logs are text
	isBinary := func(r rune) bool { return r < '\t' || (r > '\r' && r < ' ' && r != escape) }
	return text, utf8.ValidString(text) && !strings.ContainsFunc(text, isBinary)
}

// messagePage is a page of a stream's messages.
type messagePage struct {
	Messages []*storedMessage `json:"messages"` // the newest first
	Before   uint64           `json:"before"`   // the cursor of the older ones; 0: there are none
	OnlyLast bool             `json:"only_last,omitempty"`
}

// readMessages returns a page of the newest messages that match filter. If before isn't 0, it returns only those with
// lower sequence numbers.
func (r *streamReader) readMessages(ctx context.Context, filter string, before uint64) (messagePage, error) {
	page := messagePage{Messages: []*storedMessage{}}

	// A user who may not get messages by sequence can see only the last one.
	if !r.MayBrowse() {
		page.OnlyLast = true
		last, err := r.get(ctx, streamclient.Query{LastOn: filter})
		if last != nil {
			page.Messages = append(page.Messages, last)
		}
		return page, err
	}

	oldest, err := r.get(ctx, streamclient.Query{From: 1, NextOn: filter})
	if err != nil || oldest == nil {
		return page, err
	}
	end, err := r.findEnd(ctx, filter, oldest.Seq)
	if err != nil {
		return page, err
	}
	if before != 0 {
		end = min(end, before)
	}

	return r.readBackwards(ctx, filter, oldest.Seq, end)
}

// findEnd returns a sequence number at and after which no message matches filter. knownMatch is the sequence of a
// message that does.
func (r *streamReader) findEnd(ctx context.Context, filter string, knownMatch uint64) (uint64, error) {
	last, err := r.get(ctx, streamclient.Query{LastOn: filter})
	if err != nil {
		return 0, err
	}
	if last != nil {
		return last.Seq + 1, nil
	}
	// No last message was found, although one matches. For the filter >, the server looks only at the stream's last
	// sequence, whose message may have been deleted. So search forwards in growing steps until nothing follows.
	for step := uint64(storedPageSize); ; step *= 4 {
		next, err := r.get(ctx, streamclient.Query{From: knownMatch + step, NextOn: filter})
		if err != nil || next == nil {
			return knownMatch + step, err
		}
		knownMatch = max(knownMatch, next.Seq)
	}
}

// readBackwards fills a page with the newest messages that match filter in the sequence range [first, end), newest
// first.
//
// JetStream can only search forwards. So this moves a window backwards from end, and reads each window forwards: for
// example [96, 100), then [88, 96). After each window, it adapts the width to the number of matches. A window with more
// than a page of matches is abandoned, because reading it forwards yields the oldest, and is retried narrower.
func (r *streamReader) readBackwards(ctx context.Context, filter string, first, end uint64) (messagePage, error) {
	page := messagePage{Messages: []*storedMessage{}}
	width := uint64(4) // small, because nothing is known yet about the size of the messages
	crowdedUpTo := end // where the last abandoned read stopped; end if there was none

	for end > first && len(page.Messages) < storedPageSize {
		// There are many matches up to crowdedUpTo, so reach only half way back to it. This is what narrows a retry.
		if crowdedUpTo < end {
			width = min(width, (end-crowdedUpTo+1)/2)
		}

		begin := end - min(width, end-first) // the window is [begin, end)
		matches, isComplete, err := r.readSpan(ctx, filter, begin, end)
		switch {
		case err != nil:
			return page, err
		case !isComplete:
			crowdedUpTo = matches[len(matches)-1].Seq // too many matches: keep end, and retry
		case len(matches) == 0:
			end = begin

			// No matches, so quadruple the width. The min stops it from growing much beyond end, and so from
			// overflowing.
			width = min(width, end/4+1) * 4
		default:
			end = begin
			slices.Reverse(matches)
			page.Messages = append(page.Messages, matches...)

			// width/len(matches) is the average distance between matches. Size the next window to hold the matches
			// still needed, but at most double it.
			needed := uint64(max(1, storedPageSize-len(page.Messages)))
			width = max(1, min(2*width, width/uint64(len(matches))*needed))
		}
		if r.Received > maxBytesPerPage { // the page has used up its byte budget
			break
		}
	}

	// If the last window overfilled the page, cut off the oldest messages, and leave them for the next page.
	if len(page.Messages) > storedPageSize {
		page.Messages = page.Messages[:storedPageSize]
		end = page.Messages[storedPageSize-1].Seq
	}
	if end > first {
		page.Before = end // the cursor for the next page
	}
	return page, nil
}

// readSpan returns the messages that match filter in the sequence range [begin, end), oldest first. It stops early,
// with isComplete false, once it has more than a page of them.
func (r *streamReader) readSpan(ctx context.Context, filter string, begin, end uint64) (matches []*storedMessage, isComplete bool, err error) {
	for begin < end {
		if len(matches) > storedPageSize {
			return matches, false, nil
		}
		m, err := r.get(ctx, streamclient.Query{From: begin, NextOn: filter})
		if err != nil {
			return nil, false, err
		}
		if m == nil || m.Seq >= end {
			break
		}
		matches = append(matches, m)
		begin = max(begin, m.Seq) + 1
	}
	return matches, true, nil
}

// subjectPage is a page of a stream's subjects, or of a bucket's keys.
type subjectPage struct {
	Subjects []subjectRow `json:"subjects"` // by name
	Offset   int          `json:"offset"`
	Total    int          `json:"total"`    // of those that match
	TooMany  int          `json:"too_many"` // the stream's number of subjects, if there are too many to list
}

type subjectRow struct {
	Subject  string         `json:"subject"`
	Messages uint64         `json:"messages"`
	Last     *storedMessage `json:"last"`             // nil: see Unread
	Unread   string         `json:"unread,omitempty"` // why the last message is not shown
}

// readSubjects returns a page of the subjects that match filter, each with its last message.
func (r *streamReader) readSubjects(ctx context.Context, filter string, offset int) (subjectPage, error) {
	page := subjectPage{Subjects: []subjectRow{}}
	state, err := r.ReadState(ctx, "" /* no subjects */)
	if err != nil {
		return page, err
	}

	// Don't list a huge stream without a filter, because the server would sort all its subjects for each page. TooMany
	// tells the browser how many there are.
	if state.NumSubjects > maxListedSubjects && filter == ">" {
		page.TooMany = state.NumSubjects
		return page, nil
	}

	totalSubjects := state.NumSubjects
	if state, err = r.ReadState(ctx, filter); err != nil {
		return page, err
	}
	subjects := slices.Sorted(maps.Keys(state.Subjects))
	page.Total = len(subjects)
	if page.Total == maxListedSubjects && totalSubjects > maxListedSubjects { // the server truncated the list
		page.TooMany = totalSubjects
	}

	page.Offset = clampOffset(offset, page.Total, storedPageSize)
	for _, subject := range subjects[page.Offset:min(page.Total, page.Offset+storedPageSize)] {
		row := subjectRow{Subject: subject, Messages: state.Subjects[subject]}
		if row.Last, row.Unread, err = r.readLast(ctx, subject); err != nil { // Unread says why Last is missing
			return page, err
		}
		page.Subjects = append(page.Subjects, row)
	}
	return page, nil
}

// readLast returns the last message on a subject. If the message can't be shown, it returns a short reason instead.
func (r *streamReader) readLast(ctx context.Context, subject string) (last *storedMessage, reason string, err error) {
	// Don't read more once this page has used up its byte budget, or if the subject can't be used in a query.
	if r.Received > maxBytesPerPage || !streamclient.IsSubjectFilter(subject) {
		return nil, "not loaded", nil
	}

	last, err = r.get(ctx, streamclient.Query{LastOn: subject})
	switch {
	case err != nil && bus.CodeOf(err) == bus.Forbidden:
		return nil, "not in your grant", nil
	case err != nil:
		return nil, "", err
	case last == nil || last.Subject != subject: // a stored subject may contain * or >, which the query treats as a wildcard
		return nil, "not loaded", nil
	}
	return last, "", nil
}

// streamRequest names a stream of an application account.
type streamRequest struct {
	Account bus.AppAccount `json:"account"`
	Stream  string         `json:"stream"`
}

func (r streamRequest) open(ctx context.Context, s *server) (*streamReader, error) {
	return s.openStream(ctx, r.Account, r.Stream)
}

// filteredStreamRequest names some subjects of a stream. An empty filter matches every subject.
type filteredStreamRequest struct {
	streamRequest
	Filter string `json:"filter"` // a subject, which may have wildcards
}

func (r filteredStreamRequest) subjects() string { return cmp.Or(r.Filter, ">") }

// open validates the filter, and then opens the stream.
func (r filteredStreamRequest) open(ctx context.Context, s *server) (*streamReader, error) {
	if !streamclient.IsSubjectFilter(r.subjects()) {
		return nil, bus.E(bus.Invalid, "invalid filter: spaces and empty tokens aren't allowed. Use * for one token, and a final > for the rest")
	}
	return r.streamRequest.open(ctx, s)
}

// streamOpener is a request that names a stream.
type streamOpener interface {
	open(ctx context.Context, s *server) (*streamReader, error)
}

// readStream makes an action of a function that reads an application account's stream, which it opens first.
func readStream[In streamOpener, Out any](read func(context.Context, *streamReader, In) (Out, error)) action {
	return newAction(func(ctx context.Context, s *server, in In) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, streamReadTimeout)
		defer cancel()
		reader, err := in.open(ctx, s)
		if err != nil {
			return nil, err
		}
		return read(ctx, reader, in)
	})
}

// streamMessagesRequest selects one page of a stream's messages.
type streamMessagesRequest struct {
	filteredStreamRequest
	Before uint64 `json:"before"`
}

func readStreamMessages(ctx context.Context, r *streamReader, in streamMessagesRequest) (messagePage, error) {
	return r.readMessages(ctx, in.subjects(), in.Before)
}

// streamSubjectsRequest selects one page of a stream's subjects.
type streamSubjectsRequest struct {
	filteredStreamRequest
	Offset int `json:"offset"`
}

func readStreamSubjects(ctx context.Context, r *streamReader, in streamSubjectsRequest) (subjectPage, error) {
	return r.readSubjects(ctx, in.subjects(), in.Offset)
}
