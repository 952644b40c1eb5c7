package streamcopy

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/backup"
)

// This file makes a stream with sources resume where it was. A mirror needs no help: it continues after its own last sequence.
//
// The new server takes its position in an origin from the sourceHeader of the latest message that came from there. But in a restore it
// overlooks the headers of nats-server 2.9, and that message may have been removed. It would then read the origin again from an earlier
// message, or only from the present time on.

const (
	// sourceHeader has the value <origin> <sequence>, and since nats-server 2.10 also <filter> <transform>, and perhaps more.
	sourceHeader = "\r\nNats-Stream-Source: "
	// maxSilence is far longer than an origin's heartbeats are apart.
	maxSilence = 30 * time.Second
	// catchUpTimeout limits the wait for a stream to get what its origins have.
	catchUpTimeout = 15 * time.Second
)

// origin is the setting for a mirror or a source.
type origin struct {
	Name       string      `json:"name"`
	Filter     string      `json:"filter_subject"`
	Transforms []transform `json:"subject_transforms"`
	External   *struct{}   `json:"external"` // set if it is in another account or domain
	Consumer   *struct{}   `json:"consumer"` // set if a durable consumer has the position
	StartSeq   uint64      `json:"opt_start_seq"`
	StartTime  *time.Time  `json:"opt_start_time"`
}

type transform struct {
	From string `json:"src"`
	To   string `json:"dest"`
}

// selection returns the filter and the transform as the header has them.
func (o origin) selection() []string {
	if len(o.Transforms) == 0 {
		return []string{cmp.Or(o.Filter, ">"), ">"}
	}
	var from, to []string
	for _, t := range o.Transforms {
		from = append(from, cmp.Or(t.From, ">"))
		to = append(to, cmp.Or(t.To, ">"))
	}
	return []string{strings.Join(from, "\f"), strings.Join(to, "\f")}
}

// hasSent reports whether a header with these words came from the origin.
func (o origin) hasSent(words []string) bool {
	isNamed := words[0] == o.Name
	if o.External != nil || o.Consumer != nil { // a digest follows the name
		isNamed = strings.HasPrefix(words[0], o.Name+":")
	}
	return isNamed && (len(words) < 4 || slices.Equal(words[2:4], o.selection()))
}

// originInfo is what a stream says about one of its origins.
type originInfo struct {
	Name    string           `json:"name"`
	Lag     uint64           `json:"lag"`
	Silence time.Duration    `json:"active"` // negative if it has never answered
	Error   *json.RawMessage `json:"error"`
}

func (o originInfo) isConnected() bool {
	return o.Silence >= 0 && o.Silence < maxSilence && o.Error == nil
}

func (s *streamInfo) originInfos() []originInfo {
	if s.Mirror != nil {
		return []originInfo{*s.Mirror}
	}
	return s.Sources
}

// hasAllOf reports whether the stream has got all messages of an origin. It is false for a stream that may be full, because a stream that
// refuses messages can report no lag although it lacks some.
func (s *streamInfo) hasAllOf(name string) bool {
	infos := slices.DeleteFunc(slices.Clone(s.originInfos()), func(o originInfo) bool { return o.Name != name })
	isBehind := slices.ContainsFunc(infos, func(o originInfo) bool { return o.Lag > 0 || !o.isConnected() })
	return len(infos) > 0 && !isBehind && !s.mayBeFull()
}

func (s *streamInfo) mayBeFull() bool {
	limits := s.settings
	isAtLimit := (limits.MaxMsgs > 0 && int64(s.State.Messages) >= limits.MaxMsgs) || (limits.MaxBytes > 0 && s.State.Bytes > limits.MaxBytes/2)
	return limits.Discard == "new" && (isAtLimit || limits.DiscardPerSubject)
}

// sourceWords returns the words of a message's sourceHeader, and the sequence among them. It returns nil if there is no such header.
func sourceWords(header []byte) (words []string, seq uint64) {
	_, rest, _ := bytes.Cut(header, []byte(sourceHeader))
	value, _, _ := bytes.Cut(rest, []byte("\r\n"))
	if words = strings.Split(string(value), " "); len(words) < 2 {
		return nil, 0
	}
	seq, err := strconv.ParseUint(words[1], 10, 64)
	if err != nil {
		return nil, 0
	}
	return words, seq
}

// withPosition returns a header of a message from the origin in today's form, with this sequence.
func (o origin) withPosition(header []byte, seq uint64) []byte {
	words, _ := sourceWords(header)
	if words == nil {
		return header
	}
	was := sourceHeader + strings.Join(words, " ")
	if len(words) < 4 {
		words = append(words[:2], o.selection()...)
	}
	words[1] = strconv.FormatUint(seq, 10)
	return bytes.Replace(header, []byte(was), []byte(sourceHeader+strings.Join(words, " ")), 1)
}

// sourcePosition is how far a stream has read one origin.
type sourcePosition struct {
	origin
	carrier uint64 // the stream's latest message from this origin, or 0
	reached uint64 // the last sequence read from the origin
	later   uint64 // the number of the stream's messages after the carrier
}

func (p *sourcePosition) add(m backup.Message, words []string, seq uint64) {
	p.later++
	if words != nil && p.hasSent(words) {
		*p = sourcePosition{origin: p.origin, carrier: m.Seq, reached: seq}
	}
}

// findSourcePositions finds out how far the old stream has read each origin, and puts the position into the copy's settings if no message
// is left that can carry it.
func (j *job) findSourcePositions(ctx context.Context, r *reader) ([]sourcePosition, error) {
	var positions []sourcePosition
	for _, o := range j.old.settings.Sources {
		positions = append(positions, sourcePosition{origin: o})
	}
	if len(positions) == 0 || !j.run.Final {
		return nil, nil
	}
	err := r.read(ctx, func(m backup.Message) error {
		words, seq := sourceWords(m.Header)
		for i := range positions {
			positions[i].add(m, words, seq)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	configs := slices.Clone(j.old.settings.StreamSettings.Sources)
	for i := range positions {
		start := j.correctPosition(&positions[i])
		if start == 0 {
			continue
		}
		if configs[i], err = backup.WithFields(configs[i], fields{"opt_start_seq": start, "opt_start_time": nil}); err != nil {
			return nil, err
		}
		j.changes["sources"] = configs
		j.note("its source %s has opt_start_seq %d, because no message says how far it has been read", positions[i].Name, start)
	}
	return positions, nil
}

// correctPosition allows for removed messages that came from the origin after the carrier. If there is no carrier, it returns the sequence
// with which the source must start, or else 0.
func (j *job) correctPosition(p *sourcePosition) (start uint64) {
	hasGap := j.old.State.LastSeq-p.carrier > p.later
	end, isEndKnown := j.originEnds[p.Name]
	isCaughtUp := isEndKnown && p.External == nil && j.old.hasAllOf(p.Name)
	switch {
	case p.Consumer != nil:
		return 0
	case isCaughtUp && (hasGap || p.reached > end): // reached is beyond end if the origin was recreated
		p.reached = end
	case hasGap:
		j.note("it may get messages of %s again that it has removed, because it was not known to have all of them", p.Name)
	}
	if p.carrier > 0 || !hasGap {
		return 0
	}
	if !isCaughtUp && (p.StartSeq > 0 || p.StartTime != nil) {
		return 0
	}
	return max(p.reached+1, p.StartSeq)
}

// withPositions returns a message as the copy must have it.
func withPositions(m backup.Message, positions []sourcePosition) backup.Message {
	if i := slices.IndexFunc(positions, func(p sourcePosition) bool { return p.carrier == m.Seq }); i >= 0 {
		m.Header = positions[i].withPosition(m.Header, positions[i].reached)
	}
	return m
}

// waitForOrigins waits a while until a stream has all messages of its origins in the same account, and reports whether it has.
func waitForOrigins(ctx context.Context, c *backup.Client, s *streamInfo, exists func(name string) bool) bool {
	errBehind := errors.New("it is behind")
	return backup.Retry(ctx, catchUpTimeout, func() error {
		now, err := fetchState(ctx, c, s.name(), nil)
		if err != nil {
			return err
		}
		for _, o := range now.originInfos() {
			isBehind := !o.isConnected() || (o.Lag > 0 && !now.mayBeFull())
			if isBehind && s.settings.follows(o.Name) && exists(o.Name) {
				return errBehind
			}
		}
		return nil
	}) == nil
}
