package roomkeys

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/stream"
)

// A room makes an epoch for each change of members, and each epoch has a line and an envelope for
// each member. From level 7 on they are stored compactly: rosters, which stay for good, as
// differences, and envelopes side by side, since a server spends memory on each key.

const (
	// The versions of an epochRecord.
	plain, compact = 1, 2
	// wholeEvery is the distance between two rosters that are stored whole. A power of two.
	wholeEvery = 256
	// packed is the number of envelopes in one record. A member reads them all for one.
	packed = 16
	// longestRoster limits what a difference may unfold to.
	longestRoster = 256 << 10
)

// epochRecord is the record <room>.<epoch> in KV_UNIBUS_room_keys. Creating it
// creates the epoch. It is written again when all envelopes are stored.
type epochRecord struct {
	V         int        `json:"v"`
	Room      bus.RoomID `json:"room"`
	Epoch     uint64     `json:"epoch"`
	Roster    []byte     `json:"roster,omitempty"`
	Delta     []byte     `json:"delta,omitempty"`    // instead of Roster: its difference from that of baseOf(Epoch)
	Ordinary  uint64     `json:"ordinary,omitempty"` // no roster up to this epoch has an appointment
	CreatedAt time.Time  `json:"created_at"`         // by the clock of the service
	Members   uint64     `json:"members"`            // revision of the room's newest membership when the epoch was made
	Complete  bool       `json:"complete"`           // every envelope is stored

	roster *seal.Roster
	rev    uint64
}

// Finishes says that NewEpoch has checked the space for the whole epoch.
func (*epochRecord) Finishes() {}

// envelopeRecord is the record <room>.<epoch>.<user hex>: a grant, or an envelope of a plain epoch.
type envelopeRecord struct {
	V        int    `json:"v"`
	Envelope []byte `json:"envelope"`
}

func epochKey(room bus.RoomID, epoch uint64) string {
	return string(room) + "." + strconv.FormatUint(epoch, 10)
}

func (e *epochRecord) envelopeKey(user bus.UserKey) string {
	return epochKey(e.Room, e.Epoch) + "." + user.Hex()
}

// packKey names the record with the envelope for a line of the roster. Its value is no JSON, which
// would be a third larger.
func (e *epochRecord) packKey(line int) string {
	return epochKey(e.Room, e.Epoch) + ".p" + strconv.Itoa(line/packed)
}

// entry is a record that is ready to be written.
type entry struct {
	key   string
	value []byte
}

func (e *epochRecord) single(user bus.UserKey, envelope []byte) entry {
	value, _ := json.Marshal(envelopeRecord{V: 1, Envelope: envelope}) // numbers and bytes
	return entry{e.envelopeKey(user), value}
}

// entries returns the records of the envelopes, which are in the order of the roster.
func (e *epochRecord) entries(envelopes [][]byte) (out []entry) {
	for line, envelope := range envelopes {
		switch {
		case e.V == plain:
			out = append(out, e.single(e.roster.Members[line].User, envelope))
		case line%packed == 0:
			out = append(out, entry{e.packKey(line), slices.Concat(envelopes[line:min(line+packed, len(envelopes))]...)})
		}
	}
	return out
}

// baseOf returns the epoch whose roster a difference refers to; 0: the roster is stored whole.
// Counted from 0, the base is the epoch without its lowest bit. It is mostly near, so the difference
// is small, and a whole roster is at most eight steps away.
func baseOf(epoch uint64) uint64 {
	n := epoch - 1
	if n%wholeEvery == 0 {
		return 0
	}
	return n&(n-1) + 1
}

// difference compresses a roster with another one as the dictionary.
func difference(roster, base []byte) ([]byte, error) {
	w, err := zstd.NewWriter(nil, zstd.WithEncoderDictRaw(0, base), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(2*longestRoster), zstd.WithEncoderCRC(false)) // a roster is signed
	if err != nil {
		return nil, err
	}
	return w.EncodeAll(roster, nil), w.Close()
}

// unfold is the inverse of difference.
func unfold(delta, base []byte) ([]byte, error) {
	r, err := zstd.NewReader(nil, zstd.WithDecoderDictRaw(0, base), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(2*longestRoster))
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return r.DecodeAll(delta, nil)
}

// records reads the buckets. It is a change.Store or one of its attempts.
type records interface {
	State() access.State
	Last(ctx context.Context, bucket, key string) (*stream.Message, error)
}

// shelf reads the records of one room for one request, each epoch at most once: neighbours share
// their bases.
type shelf struct {
	from records
	room bus.RoomID
	read map[uint64]*epochRecord
}

func shelfOf(from records, room bus.RoomID) *shelf {
	return &shelf{from, room, map[uint64]*epochRecord{}}
}

// last returns the newest record under a key, which may contain a wildcard, or nil.
func (s *shelf) last(ctx context.Context, key string) (*stream.Message, error) {
	m, err := s.from.Last(ctx, stream.RoomKeys, key)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "no quorum: read of the keys of room %s: %w", s.room, err)
	}
	if m == nil || change.Gone(m) {
		return nil, nil
	}
	return m, nil
}

// epoch returns an epoch, or nil if there is none.
func (s *shelf) epoch(ctx context.Context, epoch uint64) (*epochRecord, error) {
	if e, known := s.read[epoch]; known {
		return e, nil
	}
	m, err := s.last(ctx, epochKey(s.room, epoch))
	if m == nil {
		return nil, err
	}
	return s.decode(ctx, m)
}

// earlier returns an epoch that must exist, because a later one does.
func (s *shelf) earlier(ctx context.Context, epoch uint64) (*epochRecord, error) {
	e, err := s.epoch(ctx, epoch)
	if err == nil && e == nil {
		err = bus.E(bus.Internal, "room %s has no epoch %d, and has later ones", s.room, epoch)
	}
	return e, err
}

func (s *shelf) decode(ctx context.Context, m *stream.Message) (_ *epochRecord, err error) {
	e := &epochRecord{rev: m.Sequence}
	if err := json.Unmarshal(m.Data, e); err != nil || e.V != plain && e.V != compact || e.Room != s.room || m.Subject != stream.Subject(stream.RoomKeys, epochKey(s.room, e.Epoch)) {
		return nil, bus.E(bus.Internal, "the record of an epoch of room %s cannot be read: %w", s.room, err)
	}
	raw := e.Roster
	if e.Delta != nil && baseOf(e.Epoch) > 0 {
		var base *epochRecord
		if base, err = s.earlier(ctx, baseOf(e.Epoch)); err != nil {
			return nil, err
		}
		raw, err = unfold(e.Delta, base.roster.Bytes())
	}
	if err == nil {
		e.roster, err = seal.ParseRoster(raw)
	}
	if err != nil {
		return nil, bus.E(bus.Internal, "the roster of epoch %d of room %s cannot be read: %w", e.Epoch, s.room, err)
	}
	s.read[e.Epoch] = e
	return e, nil
}

// newest returns the newest epoch, or nil if the room has no key yet. The newest record may belong
// to an earlier one: a complete epoch is written a second time, and a restore writes them in any
// order. So it leaps ahead until it finds none, and then halves its steps.
func (s *shelf) newest(ctx context.Context) (*epochRecord, error) {
	m, err := s.last(ctx, string(s.room)+".*")
	if m == nil {
		return nil, err
	}
	at, err := strconv.ParseUint(strings.TrimPrefix(m.Subject, stream.Subject(stream.RoomKeys, string(s.room)+".")), 10, 63)
	for step, leaps := uint64(1), true; err == nil && step > 0; {
		next, err := s.last(ctx, epochKey(s.room, at+step))
		if err != nil {
			return nil, err
		}
		if next != nil {
			m, at = next, at+step
		}
		if leaps = leaps && next != nil; leaps {
			step *= 2
		} else {
			step /= 2
		}
	}
	return s.decode(ctx, m) // it refuses a key without a number
}

// envelope returns a user's envelope of an epoch, or nil.
func (s *shelf) envelope(ctx context.Context, e *epochRecord, user bus.UserKey) ([]byte, error) {
	line := slices.IndexFunc(e.roster.Members, func(m seal.Member) bool { return m.User == user })
	if e.V == compact && line >= 0 {
		m, err := s.last(ctx, e.packKey(line))
		switch at := line % packed * seal.EnvelopeSize; {
		case err != nil:
			return nil, err
		case m == nil: // an owner can grant what an interrupted epoch lacks
		case len(m.Data) < at+seal.EnvelopeSize:
			return nil, bus.E(bus.Internal, "the envelopes of epoch %d of room %s are cut off", e.Epoch, s.room)
		default:
			return bytes.Clone(m.Data[at : at+seal.EnvelopeSize]), nil
		}
	}
	m, err := s.last(ctx, e.envelopeKey(user))
	if m == nil {
		return nil, err
	}
	var one envelopeRecord
	if err := json.Unmarshal(m.Data, &one); err != nil || one.V != 1 {
		return nil, bus.E(bus.Internal, "an envelope of epoch %d of room %s cannot be read: %w", e.Epoch, s.room, err)
	}
	return one.Envelope, nil
}

// lookBack is how many epochs of an earlier level a new one searches for appointments. All of them
// could take longer than a request may.
const lookBack = 64

// record returns the record of a roster that follows the newest epoch, which may be nil.
func (s *shelf) record(ctx context.Context, roster *seal.Roster, newest *epochRecord) (*epochRecord, error) {
	now := s.from.State()
	e := &epochRecord{V: plain, Room: s.room, Epoch: roster.Epoch, Roster: roster.Bytes(), CreatedAt: now.Now.UTC().Truncate(time.Millisecond), roster: roster}
	if now.Level < 7 {
		return e, nil
	}
	if e.V = compact; newest != nil {
		e.Ordinary = newest.Ordinary
	}
	for end := min(e.Ordinary+lookBack, e.Epoch); e.Ordinary < end; e.Ordinary++ {
		next := e
		if e.Ordinary+1 < e.Epoch {
			var err error
			if next, err = s.earlier(ctx, e.Ordinary+1); err != nil {
				return nil, err
			}
		}
		if next.roster.Appointed != nil {
			break
		}
	}
	if baseOf(e.Epoch) == 0 {
		return e, nil
	}
	base, err := s.earlier(ctx, baseOf(e.Epoch))
	if err != nil {
		return nil, err
	}
	delta, err := difference(e.Roster, base.roster.Bytes())
	if err != nil {
		return nil, bus.E(bus.Internal, "compress a roster: %w", err)
	}
	// Later rosters are built on this one, so it is stored whole unless it comes back.
	if back, err := unfold(delta, base.roster.Bytes()); err == nil && bytes.Equal(back, e.Roster) && len(delta) < len(back) {
		e.Roster, e.Delta = nil, delta
	}
	return e, nil
}
