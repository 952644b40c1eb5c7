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

// This file makes a stream with sources resume where it was. A mirror needs no help: it continues after its own last sequence.
//
// An upload has no place for the position in an origin. The server takes it from the sourceHeader of the latest message that came from
// there: the carrier. But later messages may have been removed, such as finished jobs, or all of them. The stream would then read its
// origin again from an earlier message, or only from the present time on.
//
// The header also identifies the origin by its time of creation, which no copy keeps. The server reads an origin with another identity
// from the start. Without an identity it trusts the position.

// SourcePositions are what a stream has said about its sources.
type SourcePositions struct {
	LastSeq uint64                 `json:"last_seq"` // of the stream at that time
	Sources []jsapi.OriginPosition `json:"sources"`
}

// SourcePositionsOf returns nil for a stream without sources.
func SourcePositionsOf(info jsapi.StreamInfo) *SourcePositions {
	if len(info.Sources) == 0 {
		return nil
	}
	told := &SourcePositions{LastSeq: info.State.LastSeq}
	for _, source := range info.Sources {
		told.Sources = append(told.Sources, source.OriginPosition)
	}
	return told
}

// of returns the position in an origin. Of sources that differ only in their consumers, the one that is behind counts.
func (p *SourcePositions) of(o jsapi.Origin) (seq uint64, isTold bool) {
	if p == nil {
		return 0, false
	}
	for _, source := range p.Sources {
		isSame := slices.Equal(headerWordsOf(source.Selection), headerWordsOf(o.Selection))
		if isSame && (!isTold || source.Seq < seq) {
			seq, isTold = source.Seq, true
		}
	}
	return seq, isTold
}

// SourcePosition is how far a stream has read one origin.
type SourcePosition struct {
	jsapi.Origin
	Reached uint64 // the last sequence read from the origin
	IsExact bool   // otherwise it may have read and removed later messages
	// IsOtherOrigin is set by the caller if the origin that the stream will find may have other messages up to Reached.
	IsOtherOrigin bool

	words   []string // name, filter and transform, as the header has them
	latest  uint64   // the last message from the origin, which is the carrier unless it is too large for its header
	carrier uint64   // 0 if there is none
	carried Message  // the carrier's time and header
	hasGap  bool     // messages after the latest have been removed

	site      bus.Handle // see SetSite
	mayRepeat bool       // the site's messages up to Reached may be copied again
}

// headerWordsOf returns the name, filter and transform by which a sourceHeader names an origin (nats-server stream.go, composeIName).
func headerWordsOf(s jsapi.Selection) []string {
	name := s.Name
	if s.External != nil {
		name += ":" + sys.PeerID(s.External.APIPrefix)
	}
	if len(s.Transforms) == 0 {
		return []string{name, cmp.Or(s.Filter, ">"), ">"}
	}
	var from, to []string
	for _, t := range s.Transforms {
		from = append(from, cmp.Or(t.From, ">"))
		to = append(to, cmp.Or(t.To, ">"))
	}
	return []string{name, strings.Join(from, "\f"), strings.Join(to, "\f")}
}

func newSourcePosition(o jsapi.Origin) SourcePosition {
	p := SourcePosition{Origin: o, words: headerWordsOf(o.Selection)}
	if o.Consumer != nil {
		p.words[0] += ":C=" + sys.PeerID(o.Consumer.Name)
	}
	return p
}

// hasSent reports whether a header with these words came from the origin. That of nats-server 2.9 has only the name and the sequence.
func (p SourcePosition) hasSent(words []string) bool {
	return len(words) > 0 && words[0] == p.words[0] && (len(words) < 4 || slices.Equal(words[2:4], p.words[1:]))
}

// FindSources returns how far the stream has read each of its sources. told is nil if its server has not said so.
func (s Stream) FindSources(told *SourcePositions, read ReadFunc) ([]SourcePosition, error) {
	if len(s.Config.Sources) == 0 {
		return nil, nil
	}
	var positions []SourcePosition
	for _, o := range s.Config.Sources {
		positions = append(positions, newSourcePosition(o))
	}
	later := make([]uint64, len(positions)) // messages after the latest of each origin
	err := read(func(m Message) error {
		words, seq := sourceWords(m.Header)
		for i := range positions {
			later[i]++
			p := &positions[i]
			if !p.hasSent(words) {
				continue
			}
			later[i] = 0
			p.latest = m.Seq
			p.Reached = seq
			if s.keepsSourceHeader(m) {
				p.carrier = m.Seq
				p.carried = Message{Nanos: m.Nanos, Header: append(p.carried.Header[:0], m.Header...)}
			}
		}
		return nil
	})
	for i := range positions {
		p := &positions[i]
		p.hasGap = s.LastSeq-p.latest > later[i]
		seq, isTold := told.of(p.Origin)
		if seq > 0 && p.latest <= told.LastSeq {
			p.Reached = seq
		}
		isAtItsStart := isTold && p.latest == 0 && p.StartSeq > 0
		p.IsExact = !p.hasGap || seq > 0 || isAtItsStart
	}
	return positions, err
}

func (s Stream) keepsSourceHeader(m Message) bool {
	return s.MaxPayload == 0 || m.Size() <= s.MaxPayload || WithoutSourceIdentity(m).Size() <= s.MaxPayload
}

// noteLostPosition warns if m is a carrier whose header has become too large with its position.
func (w *Writer) noteLostPosition(m Message) {
	for i := range w.Sources {
		if p := &w.Sources[i]; p.carrier == m.Seq && !bytes.Contains(m.Header, []byte(sourceHeader)) {
			w.note("it may get messages of %s again, because its message %d is too large to hold that position", p.Name, m.Seq)
		}
	}
}

// CatchUp records that the stream had all messages of an origin that ends at this sequence.
func (p *SourcePosition) CatchUp(end uint64) {
	if !p.IsExact || p.Reached > end { // Reached is beyond the end if the origin was made anew
		p.Reached = end
	}
	p.IsExact = true
}

// start returns the opt_start_seq that the source needs because no message carries its position, or 0.
func (p SourcePosition) start(carrierExpires bool) uint64 {
	hasCarrier := p.carrier > 0 && !carrierExpires
	isUntouched := p.latest == 0 && !p.hasGap
	next := p.Reached + 1
	if p.IsOtherOrigin {
		next = 1
	}
	hasOwnStart := p.StartSeq >= next || (p.StartTime != nil && next == 1)
	if p.Consumer != nil || hasCarrier || isUntouched || hasOwnStart {
		return 0
	}
	return next
}

// DuplicatesWarning explains why the stream may copy messages from this source a second time once it is written. It returns "" if
// the position is known.
func (p SourcePosition) DuplicatesWarning() string {
	switch {
	case p.site != "" && p.IsOtherOrigin && p.IsExact:
		return p.siteWarning()
	case p.IsOtherOrigin && p.Reached > 0:
		return fmt.Sprintf("it may get all messages of %s again, because that is not known to be the stream which it has read up to %d",
			p.describe(), p.Reached)
	case !p.IsExact && p.Consumer == nil:
		return fmt.Sprintf("it may get messages of %s again that it has removed, because it was not known to have all of them", p.describe())
	}
	return ""
}

// startSources puts the positions that no message carries into the stream's settings.
func (w *Writer) startSources() {
	replicated := time.Now().Add(2 * TransferTimeout(w.Bytes)) // by then each replica has seen the carrier
	configs := make([]json.RawMessage, len(w.Sources))
	for i, p := range w.Sources {
		configs[i] = p.Raw
		if warning := p.DuplicatesWarning(); warning != "" {
			w.note("%s", warning)
		}
		if start := p.start(p.carried.IsExpired(w.Config, replicated)); start > 0 {
			configs[i] = jsapi.WithFields(p.Raw, jsapi.Fields{"opt_start_seq": start, "opt_start_time": nil})
			w.Changes["sources"] = configs
			w.noteStart(p.describe(), start)
			if p.site != "" && start > 1 {
				w.note("after that, set opt_start_seq back to 1, or the source will skip messages if site %s replaces its disk", p.site)
			}
		}
	}
}

func (w *Writer) noteStart(origin string, start uint64) {
	w.note("its source %s has opt_start_seq %d, because no lasting message holds that position: "+
		"its programs must keep that setting until a new message has come from there", origin, start)
}

// withPositions returns a message as the written stream must have it.
func withPositions(m Message, positions []SourcePosition) Message {
	if len(positions) == 0 {
		return m
	}
	words, _ := sourceWords(m.Header)
	i := slices.IndexFunc(positions, func(p SourcePosition) bool { return p.hasSent(words) })
	if i < 0 {
		return m
	}
	p := positions[i]
	switch {
	case p.IsOtherOrigin && len(words) == sourceHeaderWords: // the server compares the identity itself
		if p.site != "" && p.carrier == m.Seq {
			m.Header = p.withPosition(m.Header, p.Reached)
		}
		return m
	case p.IsOtherOrigin && p.carrier == m.Seq: // an earlier copy has removed the identity, and the position could skip messages
		m.Header = withUnknownIdentity(m.Header)
		return m
	case p.carrier == m.Seq:
		m.Header = p.withPosition(m.Header, p.Reached)
	}
	return WithoutSourceIdentity(m)
}

// withPosition returns the header of a message from the origin in today's form, with this sequence.
func (p SourcePosition) withPosition(header []byte, seq uint64) []byte {
	return editSourceWords(header, func(words []string) []string {
		if len(words) < 4 {
			words = append(words[:2], p.words[1:]...)
		}
		words[1] = strconv.FormatUint(seq, 10)
		return words
	})
}

// withUnknownIdentity returns a header with which the server reads the origin from its start.
func withUnknownIdentity(header []byte) []byte {
	return editSourceWords(header, func(words []string) []string {
		for len(words) < sourceHeaderWords {
			words = append(words, "-")
		}
		return words
	})
}
