package streamio

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/jsapi"
)

// This file makes a stream with sources resume each of them where it left off. A source's origin is the stream that it
// copies from. Mirrors need no help, because they continue after their own last sequence.
//
// An upload can't specify the position in an origin. The server takes it from the sourceHeader of the latest message
// from that origin, which is called the carrier here. But later messages, such as finished jobs, may have been removed,
// or there may be none left at all. The stream would then read its origin again from an earlier message, or only from
// the current time on.
//
// The header also identifies the origin by its creation time, which changes when the origin is restored. If that
// identity differs, the server reads the origin from the start. If the header has no identity, the server trusts the
// position.

// SourcePositions holds the positions that a stream's server has reported for its sources.
type SourcePositions struct {
	LastSeq uint64                 `json:"last_seq"` // the stream's last sequence at the time of the report
	Sources []jsapi.OriginPosition `json:"sources"`
}

// SourcePositionsOf extracts the positions of a stream's sources from info. It returns nil if there are no sources.
func SourcePositionsOf(info jsapi.StreamInfo) *SourcePositions {
	if len(info.Sources) == 0 {
		return nil
	}
	reported := &SourcePositions{LastSeq: info.State.LastSeq}
	for _, source := range info.Sources {
		reported.Sources = append(reported.Sources, source.OriginPosition)
	}
	return reported
}

// lookup returns the reported position of the source o. If several sources differ only in their consumers, it returns
// the lowest position. p may be nil.
func (p *SourcePositions) lookup(o jsapi.Origin) (seq uint64, ok bool) {
	if p == nil {
		return 0, false
	}

	for _, source := range p.Sources {
		isSame := slices.Equal(headerWordsOf(source.Selection), headerWordsOf(o.Selection))
		if isSame && (!ok || source.Seq < seq) {
			seq, ok = source.Seq, true
		}
	}
	return seq, ok
}

// SourcePosition describes how far a stream has read one of its sources.
type SourcePosition struct {
	jsapi.Origin
	Reached uint64 // the last sequence read from the origin
	IsExact bool   // if false, the stream may have read and then removed later messages
	// IsOtherOrigin is set by the caller if the origin may not be the same stream any more, so that it may have
	// different messages up to Reached.
	IsOtherOrigin bool

	headerWords []string // the origin's name, filter and transform, as they appear in a sourceHeader
	latestSeq   uint64   // the stream's last message from the origin
	carrierSeq  uint64   // the last such message that isn't too large to keep its sourceHeader, or 0
	carrierMsg  Message  // only the time and header of the message at carrierSeq
	hasGap      bool     // messages after latestSeq have been removed

	site      bus.Handle // see SetSite
	mayRepeat bool       // the site's messages up to Reached may be copied again
}

// headerWordsOf returns the name, filter and transform by which a Nats-Stream-Source header refers to a source. It
// matches composeIName in nats-server's stream.go.
func headerWordsOf(s jsapi.Selection) []string {
	name := s.Name
	if s.External != nil {
		name += ":" + sys.PeerID(s.External.APIPrefix) // the server's hash of the API prefix
	}
	if len(s.Transforms) == 0 {
		return []string{name, cmp.Or(s.Filter, ">"), ">"}
	}

	var filters, destinations []string
	for _, t := range s.Transforms {
		filters = append(filters, cmp.Or(t.From, ">"))
		destinations = append(destinations, cmp.Or(t.To, ">"))
	}
	return []string{name, strings.Join(filters, "\f"), strings.Join(destinations, "\f")}
}

// newSourcePosition returns an empty position for the source o.
func newSourcePosition(o jsapi.Origin) SourcePosition {
	p := SourcePosition{Origin: o, headerWords: headerWordsOf(o.Selection)}
	if o.Consumer != nil {
		p.headerWords[0] += ":C=" + sys.PeerID(o.Consumer.Name)
	}
	return p
}

// matchesHeader reports whether a Nats-Stream-Source header with these words belongs to this source. Headers from
// nats-server 2.9 have only the name and the sequence.
func (p SourcePosition) matchesHeader(words []string) bool {
	return len(words) > 0 && words[0] == p.headerWords[0] && (len(words) < 4 || slices.Equal(words[2:4], p.headerWords[1:]))
}

// FindSources works out how far the stream has read each of its sources, from its messages and from the positions that
// its server reported. reported is nil if there is no such report.
func (s Stream) FindSources(reported *SourcePositions, read ReadFunc) ([]SourcePosition, error) {
	if len(s.Config.Sources) == 0 {
		return nil, nil
	}

	var positions []SourcePosition
	for _, o := range s.Config.Sources {
		positions = append(positions, newSourcePosition(o))
	}

	// Find the latest message from each source, whose header has the position in that source.
	messagesAfter := make([]uint64, len(positions)) // for each source, the number of messages after its latest one
	err := read(func(m Message) error {
		words, seq := sourceWords(m.Header)
		for i := range positions {
			messagesAfter[i]++
			p := &positions[i]
			if !p.matchesHeader(words) {
				continue
			}

			messagesAfter[i] = 0
			p.latestSeq = m.Seq
			p.Reached = seq
			if s.keepsSourceHeader(m) { // a message that is too large would lose its header
				p.carrierSeq = m.Seq
				p.carrierMsg = Message{Nanos: m.Nanos, Header: append(p.carrierMsg.Header[:0], m.Header...)}
			}
		}
		return nil
	})

	// Prefer the reported position, unless a message from that source arrived after the report.
	for i := range positions {
		p := &positions[i]
		p.hasGap = s.LastSeq-p.latestSeq > messagesAfter[i] // messages after the source's latest one have been removed
		reportedSeq, isReported := reported.lookup(p.Origin)
		if reportedSeq > 0 && p.latestSeq <= reported.LastSeq {
			p.Reached = reportedSeq
		}
		isAtConfiguredStart := isReported && p.latestSeq == 0 && p.StartSeq > 0
		p.IsExact = !p.hasGap || reportedSeq > 0 || isAtConfiguredStart // nothing was removed, or the position is known anyway
	}
	return positions, err
}

// keepsSourceHeader reports whether m fits within the servers' max_payload without losing its Nats-Stream-Source
// header.
func (s Stream) keepsSourceHeader(m Message) bool {
	return s.MaxPayload == 0 || m.Size() <= s.MaxPayload || WithoutSourceIdentity(m).Size() <= s.MaxPayload
}

// noteLostPosition adds a warning if m was meant to hold a source's position, but lost its header because it was too
// large.
func (w *Writer) noteLostPosition(m Message) {
	for i := range w.Sources {
		if p := &w.Sources[i]; p.carrierSeq == m.Seq && !bytes.Contains(m.Header, []byte(sourceHeader)) {
			w.addNote("it may get messages of %s again, because its message %d is too large to hold that position", p.Name, m.Seq)
		}
	}
}

// CatchUp records that the stream is known to have read all messages of the origin, whose last sequence is end.
func (p *SourcePosition) CatchUp(end uint64) {
	if !p.IsExact || p.Reached > end { // Reached is beyond the end if the origin was recreated
		p.Reached = end
	}
	p.IsExact = true
}

// requiredStartSeq returns the opt_start_seq that a restored stream's source needs in order to resume at the right
// message, or 0 if it needs none. The server normally finds the position in the Nats-Stream-Source header of a stored
// message (the carrier). The setting is needed when there is no such message. carrierExpires is true if that message
// will expire too soon to be relied on.
func (p SourcePosition) requiredStartSeq(carrierExpires bool) uint64 {
	hasCarrier := p.carrierSeq > 0 && !carrierExpires
	isUntouched := p.latestSeq == 0 && !p.hasGap // there is no sign that the source ever delivered a message

	next := p.Reached + 1
	if p.IsOtherOrigin { // the origin may have been replaced, so read it from its start
		next = 1
	}

	// The configured start may already be late enough. And a source with its own consumer takes its position from that
	// consumer.
	hasSufficientStart := p.StartSeq >= next || (p.StartTime != nil && next == 1)
	if p.Consumer != nil || hasCarrier || isUntouched || hasSufficientStart {
		return 0
	}
	return next
}

// DuplicatesWarning explains to the user why the new stream may copy messages from this source a second time. It
// returns "" if there is no such risk.
func (p SourcePosition) DuplicatesWarning() string {
	switch {
	case p.site != "" && p.IsOtherOrigin && p.IsExact: // the origin is at a remote site
		return p.siteWarning()
	case p.IsOtherOrigin && p.Reached > 0: // the origin may have been replaced by another stream
		return fmt.Sprintf("it may get all messages of %s again, because that is not known to be the stream which it has read up to %d",
			p.describe(), p.Reached)
	case !p.IsExact && p.Consumer == nil: // the stream may have read, and then removed, messages beyond the known position
		return fmt.Sprintf("it may get messages of %s again that it has removed, because it was not known to have all of them",
			p.describe())
	}
	return ""
}

// setSourceStarts sets opt_start_seq for each source whose position isn't held by the header of a stored message. It
// also adds notes about these changes, and about possible duplicates.
func (w *Writer) setSourceStarts() {
	// A stored message holds a position only if it doesn't expire before every replica has received it.
	replicatedBy := time.Now().Add(2 * TransferTimeout(w.Bytes))
	configs := make([]json.RawMessage, len(w.Sources))
	for i, p := range w.Sources {
		configs[i] = p.Raw
		if warning := p.DuplicatesWarning(); warning != "" {
			w.addNote("%s", warning)
		}

		if start := p.requiredStartSeq(p.carrierMsg.IsExpired(w.Config, replicatedBy)); start > 0 {
			configs[i] = jsapi.WithFields(p.Raw, jsapi.Fields{"opt_start_seq": start, "opt_start_time": nil})
			w.Changes["sources"] = configs
			w.noteSourceStart(p.describe(), start)
			if p.site != "" && start > 1 {
				w.addNote("after that, set opt_start_seq back to 1, or the source will skip messages if site %s replaces its disk", p.site)
			}
		}
	}
}

// noteSourceStart tells the user that a source was given an opt_start_seq.
func (w *Writer) noteSourceStart(origin string, start uint64) {
	w.addNote("its source %s has opt_start_seq %d, because no lasting message holds that position: "+
		"its programs must keep that setting until a new message has come from there", origin, start)
}

// withSourcePositions returns m with its Nats-Stream-Source header adjusted for the new stream. The last usable message
// from each source (its carrier) gets the position at which the source resumes. The origin's identity is normally
// removed, because the server would not trust the position if the origin was restored too.
func withSourcePositions(m Message, positions []SourcePosition) Message {
	if len(positions) == 0 {
		return m
	}

	words, _ := sourceWords(m.Header)
	i := slices.IndexFunc(positions, func(p SourcePosition) bool { return p.matchesHeader(words) })
	if i < 0 {
		return m
	}

	p := positions[i]
	switch {
	case p.IsOtherOrigin && len(words) == sourceHeaderWords: // the header is complete, so it includes the origin's identity
		// The origin may be a different stream, so keep its identity for the server to compare.
		if p.site != "" && p.carrierSeq == m.Seq { // a source at a remote site also gets its position
			m.Header = p.withPosition(m.Header, p.Reached)
		}
		return m
	case p.IsOtherOrigin && p.carrierSeq == m.Seq:
		// An earlier restore or migration removed the identity, and trusting the position could skip messages.
		m.Header = withUnknownIdentity(m.Header)
		return m
	case p.carrierSeq == m.Seq:
		m.Header = p.withPosition(m.Header, p.Reached)
	}
	return WithoutSourceIdentity(m)
}

// withPosition returns a message header in which the sequence of Nats-Stream-Source is seq. That value's words are
// ORIGIN SEQUENCE FILTER TRANSFORM SUBJECT IDENTITY. If it has the short form that nats-server 2.9 wrote, the filter
// and transform are added.
func (p SourcePosition) withPosition(header []byte, seq uint64) []byte {
	return editSourceWords(header, func(words []string) []string {
		if len(words) < 4 {
			words = append(words[:2], p.headerWords[1:]...)
		}
		words[1] = strconv.FormatUint(seq, 10)
		return words
	})
}

// withUnknownIdentity pads the Nats-Stream-Source value in header to its full number of words, the last of which
// identifies the origin stream. The padding matches no stream, so the server reads the origin from the start.
func withUnknownIdentity(header []byte) []byte {
	return editSourceWords(header, func(words []string) []string {
		for len(words) < sourceHeaderWords {
			words = append(words, "-")
		}
		return words
	})
}
