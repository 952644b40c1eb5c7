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
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
	"unibus.internal/internal/natsd/sys"
)

// This file makes a stream with sources resume each of them where it left off. A source's origin is the stream that it
// copies from. Mirrors need no help, because they continue after their own last sequence.
//
// An upload can't specify the position in an origin. The server takes it from the sourceHeader of the latest message
// from that origin, which is called positionMsg here. But later messages, such as finished jobs, may have been removed,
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
	// IsOriginUnverified is set by the caller if the origin may not be the same stream any more, so that it may have
	// different messages up to Reached.
	IsOriginUnverified bool

	nameFilterTransform []string         // the origin's name, filter and transform, as they appear in a sourceHeader
	lastCopiedSeq       uint64           // the stream's last message from the origin
	positionMsgSeq      uint64           // the last such message that isn't too large to keep its sourceHeader, or 0
	positionMsg         snapshot.Message // only the time and header of the message at positionMsgSeq
	hasRemovalsAfter    bool             // messages after lastCopiedSeq have been removed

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
	p := SourcePosition{Origin: o, nameFilterTransform: headerWordsOf(o.Selection)}
	if o.Consumer != nil {
		p.nameFilterTransform[0] += ":C=" + sys.PeerID(o.Consumer.Name)
	}
	return p
}

// matchesHeader reports whether a Nats-Stream-Source header with these words belongs to this source. Headers from
// nats-server 2.9 have only the name and the sequence.
func (p SourcePosition) matchesHeader(words []string) bool {
	return len(words) > 0 && words[0] == p.nameFilterTransform[0] && (len(words) < 4 || slices.Equal(words[2:4], p.nameFilterTransform[1:]))
}

// FindSources works out how far the stream has read each stream that it sources (an origin), so that a restored copy
// can resume there. The result's Reached field is that position, as a sequence in the origin.
//
// There are two kinds of evidence. Each copied message has a header with its sequence in the origin, but the newest
// such messages may have been removed. And the server may have reported the positions, or else reported is nil.
func (s Stream) FindSources(reported *SourcePositions, read ReadFunc) ([]SourcePosition, error) {
	if len(s.Config.Sources) == 0 {
		return nil, nil
	}

	var positions []SourcePosition
	for _, o := range s.Config.Sources {
		positions = append(positions, newSourcePosition(o))
	}

	// Read all messages, and remember the last one from each source.
	messagesAfter := make([]uint64, len(positions)) // for each source, how many messages follow its last one
	err := read(func(m snapshot.Message) error {
		words, originSeq := sourceWords(m.Header)
		for i := range positions {
			messagesAfter[i]++
			p := &positions[i]
			if !p.matchesHeader(words) {
				continue
			}

			messagesAfter[i] = 0
			p.lastCopiedSeq = m.Seq // a sequence in this stream
			p.Reached = originSeq   // a sequence in the origin

			// Also remember the message as the one that will hold the position after a restore, unless it is so large
			// that it would lose its header.
			if s.keepsSourceHeader(m) {
				p.positionMsgSeq = m.Seq
				p.positionMsg = snapshot.Message{Nanos: m.Nanos, Header: append(p.positionMsg.Header[:0], m.Header...)}
			}
		}
		return nil
	})

	for i := range positions {
		p := &positions[i]

		// Say that a source's last message is 90, and the stream ends at 100. If fewer than 10 messages follow it, some
		// were removed, and those may have come from this source.
		p.hasRemovalsAfter = s.LastSeq-p.lastCopiedSeq > messagesAfter[i]

		// Prefer the reported position, unless a message from the source arrived after the report.
		reportedSeq, isReported := reported.lookup(p.Origin)
		if reportedSeq > 0 && p.lastCopiedSeq <= reported.LastSeq {
			p.Reached = reportedSeq
		}

		// The position is exact if nothing was removed, or if the server reported it. A report of 0 counts too if the
		// source has copied nothing, and is still waiting at its configured start.
		isAtConfiguredStart := isReported && p.lastCopiedSeq == 0 && p.StartSeq > 0
		p.IsExact = !p.hasRemovalsAfter || reportedSeq > 0 || isAtConfiguredStart
	}
	return positions, err
}

// keepsSourceHeader reports whether m fits within the servers' max_payload without losing its Nats-Stream-Source
// header.
func (s Stream) keepsSourceHeader(m snapshot.Message) bool {
	return s.MaxPayload == 0 || m.Size() <= s.MaxPayload || WithoutSourceIdentity(m).Size() <= s.MaxPayload
}

// noteLostPosition adds a warning if m was meant to hold a source's position, but lost its header because it was too
// large.
func (w *Writer) noteLostPosition(m snapshot.Message) {
	for i := range w.Sources {
		if p := &w.Sources[i]; p.positionMsgSeq == m.Seq && !bytes.Contains(m.Header, []byte(sourceHeader)) {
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
// message, or 0 if it needs none.
//
// The server normally finds where to resume in the header of the last message that it copied from the origin. The
// setting is needed only if no such message will be there. positionMsgExpires is true if there is one, but it expires
// too soon.
func (p SourcePosition) requiredStartSeq(positionMsgExpires bool) uint64 {
	hasPositionMsg := p.positionMsgSeq > 0 && !positionMsgExpires

	// The source never delivered anything if the stream has no message from it, and none can have been removed.
	isUntouched := p.lastCopiedSeq == 0 && !p.hasRemovalsAfter

	// Resume after the last sequence that was read. But if the origin may have been replaced, read it from its start.
	next := p.Reached + 1
	if p.IsOriginUnverified {
		next = 1
	}

	// The source's own start setting is enough if it is at or after next. A start time is enough too when reading from
	// the start, because opt_start_seq 1 would add nothing to it.
	hasSufficientStart := p.StartSeq >= next || (p.StartTime != nil && next == 1)

	// The setting is also unnecessary for a source with its own consumer, because that consumer holds the position.
	if p.Consumer != nil || hasPositionMsg || isUntouched || hasSufficientStart {
		return 0
	}
	return next
}

// DuplicatesWarning returns a warning for the user if a restored stream may copy messages from this source a second
// time, and otherwise "". In the texts, "it" is the restored stream, and p.describe() names the origin, the stream that
// it copies from.
func (p SourcePosition) DuplicatesWarning() string {
	switch {
	case p.site != "" && p.IsOriginUnverified && p.IsExact:
		// The position is known, but the origin is at a remote site, which may have recreated it. Sites have their own
		// advice.
		return p.siteWarning()
	case p.IsOriginUnverified && p.Reached > 0:
		// The origin may have been replaced by another stream, and would then be read from its start. That repeats the
		// messages up to Reached.
		return fmt.Sprintf("it may get all messages of %s again, because that is not known to be the stream which it has read up to %d",
			p.describe(), p.Reached)
	case !p.IsExact && p.Consumer == nil:
		// The saved position may be too early, because the newest copied messages, which would show it, may have been
		// removed. Those would be copied again. A source with its own consumer isn't affected, because that consumer
		// holds the position.
		return fmt.Sprintf("it may get messages of %s again that it has removed, because it was not known to have all of them",
			p.describe())
	}
	return ""
}

// setSourceStarts makes sure that each source of the restored stream resumes where it stopped. The server normally
// finds that position in the header of the last message that it copied (positionMsg). Where that message is gone, or
// will expire, this sets the source's opt_start_seq instead. It adds notes for the user about that, and about possible
// duplicates.
func (w *Writer) setSourceStarts() {
	// Estimate the time by which every replica will have the messages. positionMsg must last until then.
	restoreDoneBy := time.Now().Add(2 * TransferTimeout(w.Bytes))
	configs := make([]json.RawMessage, len(w.Sources)) // the JSON configuration of each source
	for i, p := range w.Sources {
		configs[i] = p.Raw
		if warning := p.DuplicatesWarning(); warning != "" {
			w.addNote("%s", warning)
		}

		if start := p.requiredStartSeq(IsExpired(p.positionMsg, w.Config, restoreDoneBy)); start > 0 {
			configs[i] = jsapi.WithFields(p.Raw, jsapi.Fields{"opt_start_seq": start, "opt_start_time": nil})

			// Override the stream's sources only if one has changed. This stores the slice itself, so the entries that
			// the loop has yet to fill in will be included.
			w.Changes["sources"] = configs

			// The first note tells the user to keep the setting until a new message has come from the origin. For an
			// origin at a remote site, the second says what to do then.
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

// withSourcePositions adjusts a message for upload, if the stream copied it from a source. Such a message has a
// Nats-Stream-Source header with a position (its sequence in the origin stream), and usually the origin's identity.
//
// The server resumes a source from that header in the source's last message (positionMsgSeq), so that message gets the
// position at which to resume. If the header's identity doesn't match the origin, the server ignores the position and
// starts over. Without an identity, it trusts the position.
func withSourcePositions(m snapshot.Message, positions []SourcePosition) snapshot.Message {
	if len(positions) == 0 {
		return m
	}

	words, _ := sourceWords(m.Header)
	i := slices.IndexFunc(positions, func(p SourcePosition) bool { return p.matchesHeader(words) })
	if i < 0 {
		return m
	}

	source := positions[i]
	switch {
	case source.IsOriginUnverified && len(words) == sourceHeaderWords:
		// The origin may have been replaced, and the header has an identity. Keep it, so that the server can find out.
		if source.site != "" && source.positionMsgSeq == m.Seq { // for an origin at a remote site, also update the position
			m.Header = source.withPosition(m.Header, source.Reached)
		}
		return m
	case source.IsOriginUnverified && source.positionMsgSeq == m.Seq:
		// The origin may have been replaced, but an earlier restore removed the identity. Trusting the position could
		// skip messages, so add an identity that matches nothing.
		m.Header = withUnknownIdentity(m.Header)
		return m
	case source.positionMsgSeq == m.Seq:
		// The origin is known to have the same messages, so set the position.
		m.Header = source.withPosition(m.Header, source.Reached)
	}

	// Remove the identity. If the origin was restored too, it has a new one, and the server would needlessly start
	// over.
	return WithoutSourceIdentity(m)
}

// withPosition returns a message header whose Nats-Stream-Source value has seq as its sequence. That value consists of
// the words ORIGIN SEQUENCE FILTER TRANSFORM SUBJECT IDENTITY. For example, with seq 9, "orders 7 > >" becomes "orders
// 9 > >".
func (p SourcePosition) withPosition(header []byte, seq uint64) []byte {
	return editSourceWords(header, func(words []string) []string {
		// nats-server 2.9 wrote a short form, without FILTER and TRANSFORM. Keep its ORIGIN and SEQUENCE, and add those
		// two from the source's configuration.
		if len(words) < 4 {
			words = append(words[:2], p.nameFilterTransform[1:]...)
		}
		words[1] = strconv.FormatUint(seq, 10) // SEQUENCE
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
