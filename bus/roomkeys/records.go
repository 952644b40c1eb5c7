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
	"unibus.internal/bus/internal/quorum"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/stream"
)

// Each change of members starts a new epoch, with a roster entry and an encrypted room key (envelope) for every member.
// From storage level 7 on, these are stored compactly. Rosters, which are kept permanently, are stored as deltas.
// Envelopes are packed several to a record, because each KV key costs server memory.

const (
	// The versions of an epochRecord.
	versionPlain, versionCompact = 1, 2
	// fullRosterInterval is the number of epochs between two rosters that are stored in full. It must be a power of two.
	fullRosterInterval = 256
	// envelopesPerRecord is the number of envelopes (room keys encrypted for one member each) that are packed into one KV
	// record. A member reads the whole record to get one envelope.
	envelopesPerRecord = 16
	// maxRosterSize limits the size of a decompressed roster, in bytes.
	maxRosterSize = 256 << 10
)

// epochRecord is the stored form of one key generation (epoch) of a room, under <room>.<epoch> in KV_UNIBUS_room_keys. The
// epoch exists once this record is created. The record is rewritten as complete when all members' encrypted keys are
// stored.
type epochRecord struct {
	V         int        `json:"v"`
	Room      bus.RoomID `json:"room"`
	Epoch     uint64     `json:"epoch"`
	Roster    []byte     `json:"roster,omitempty"`
	Delta     []byte     `json:"delta,omitempty"`    // replaces Roster: its difference from the roster of deltaBaseEpoch(Epoch)
	Ordinary  uint64     `json:"ordinary,omitempty"` // no roster up to this epoch has an appointment
	CreatedAt time.Time  `json:"created_at"`         // creation time, by the clock of the service
	Members   uint64     `json:"members"`            // revision of the room's newest membership when the epoch was made
	Complete  bool       `json:"complete"`           // every envelope is stored

	roster *seal.Roster
	rev    uint64
}

// Finishes is a marker method that exempts the record from the space check on write. NewEpoch has already checked the
// space for the whole epoch.
func (*epochRecord) Finishes() {}

// envelopeRecord stores a room key encrypted for one user, under <room>.<epoch>.<user hex>. It is used for keys added by
// Grant, and for epochs in the unpacked versionPlain format.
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

// packKey returns the KV key of the packed record that contains the encrypted room key for the member at index in the
// roster. That record's value is binary, because JSON would be a third larger.
func (e *epochRecord) packKey(index int) string {
	return epochKey(e.Room, e.Epoch) + ".p" + strconv.Itoa(index/envelopesPerRecord)
}

// kvEntry is a record that is ready to be written.
type kvEntry struct {
	key   string
	value []byte
}

func (e *epochRecord) singleEnvelopeEntry(user bus.UserKey, envelope []byte) kvEntry {
	value, _ := json.Marshal(envelopeRecord{V: 1, Envelope: envelope}) // numbers and bytes
	return kvEntry{e.envelopeKey(user), value}
}

// envelopeEntries returns the KV entries that store the members' encrypted room keys. envelopes must be in the order of
// the roster's members.
func (e *epochRecord) envelopeEntries(envelopes [][]byte) (out []kvEntry) {
	for index, envelope := range envelopes {
		switch {
		case e.V == versionPlain:
			out = append(out, e.singleEnvelopeEntry(e.roster.Members[index].User, envelope))
		case index%envelopesPerRecord == 0:
			out = append(out, kvEntry{e.packKey(index), slices.Concat(envelopes[index:min(index+envelopesPerRecord, len(envelopes))]...)})
		}
	}
	return out
}

// deltaBaseEpoch returns the epoch against whose member list the given epoch's list is delta-encoded, or 0 if the list is
// stored in full. With epochs numbered from 0, the base is the epoch number with its lowest set bit cleared. The base is
// usually recent, so the delta is small, and a full list is at most eight steps away.
func deltaBaseEpoch(epoch uint64) uint64 {
	n := epoch - 1
	if n%fullRosterInterval == 0 {
		return 0
	}
	return n&(n-1) + 1
}

// encodeDelta compresses a roster with another one as the dictionary.
func encodeDelta(roster, base []byte) ([]byte, error) {
	w, err := zstd.NewWriter(nil, zstd.WithEncoderDictRaw(0, base), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(2*maxRosterSize), zstd.WithEncoderCRC(false)) // a roster is signed
	if err != nil {
		return nil, err
	}
	return w.EncodeAll(roster, nil), w.Close()
}

// decodeDelta is the inverse of encodeDelta.
func decodeDelta(delta, base []byte) ([]byte, error) {
	r, err := zstd.NewReader(nil, zstd.WithDecoderDictRaw(0, base), zstd.WithDecoderConcurrency(1),
		zstd.WithDecoderMaxMemory(2*maxRosterSize))
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return r.DecodeAll(delta, nil)
}

// recordReader provides read access to the control-plane KV buckets. *change.Store and *change.Attempt implement it.
type recordReader interface {
	State() access.State
	Last(ctx context.Context, bucket, key string) (*stream.Message, error)
}

// epochStore reads one room's epoch records for one request. It caches them, because neighbouring epochs share their delta
// bases.
type epochStore struct {
	reader recordReader
	room   bus.RoomID
	cache  map[uint64]*epochRecord
}

func newEpochStore(from recordReader, room bus.RoomID) *epochStore {
	return &epochStore{from, room, map[uint64]*epochRecord{}}
}

// lastRecord returns the newest record under a key, which may contain a wildcard, or nil.
func (s *epochStore) lastRecord(ctx context.Context, key string) (*stream.Message, error) {
	m, err := s.reader.Last(ctx, stream.RoomKeys, key)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "%s: read of the keys of room %s: %w", quorum.Fault(err), s.room, err)
	}
	if m == nil || change.IsTombstone(m) {
		return nil, nil
	}
	return m, nil
}

// getEpoch returns an epoch, or nil if there is none.
func (s *epochStore) getEpoch(ctx context.Context, epoch uint64) (*epochRecord, error) {
	if e, known := s.cache[epoch]; known {
		return e, nil
	}
	m, err := s.lastRecord(ctx, epochKey(s.room, epoch))
	if m == nil {
		return nil, err
	}
	return s.decode(ctx, m)
}

// requireEpoch is like getEpoch, but returns an error if the epoch is missing. Use it when a later epoch is known to
// exist.
func (s *epochStore) requireEpoch(ctx context.Context, epoch uint64) (*epochRecord, error) {
	e, err := s.getEpoch(ctx, epoch)
	if err == nil && e == nil {
		err = bus.E(bus.Internal, "the key history of room %s is missing epoch %d, although it has later ones", s.room, epoch)
	}
	return e, err
}

func (s *epochStore) decode(ctx context.Context, m *stream.Message) (_ *epochRecord, err error) {
	e := &epochRecord{rev: m.Sequence}
	if err := json.Unmarshal(m.Data, e); err != nil {
		return nil, bus.E(bus.Internal, "the record of an epoch of room %s cannot be read: %w", s.room, err)
	}
	isKnownVersion := e.V == versionPlain || e.V == versionCompact
	isInPlace := e.Room == s.room && m.Subject == stream.Subject(stream.RoomKeys, epochKey(s.room, e.Epoch))
	if !isKnownVersion || !isInPlace {
		return nil, bus.E(bus.Internal, "the record of an epoch of room %s cannot be read: it has an unknown version or the wrong key", s.room)
	}
	raw := e.Roster
	if e.Delta != nil && deltaBaseEpoch(e.Epoch) > 0 {
		var base *epochRecord
		if base, err = s.requireEpoch(ctx, deltaBaseEpoch(e.Epoch)); err != nil {
			return nil, err
		}
		raw, err = decodeDelta(e.Delta, base.roster.Bytes())
	}
	if err == nil {
		e.roster, err = seal.ParseRoster(raw)
	}
	if err != nil {
		return nil, bus.E(bus.Internal, "the roster of epoch %d of room %s cannot be read: %w", e.Epoch, s.room, err)
	}
	s.cache[e.Epoch] = e
	return e, nil
}

// newestEpoch returns the newest epoch, or nil if the room has no key yet. The last record written may belong to an
// earlier epoch: a complete epoch is written twice, and a restore writes them in any order. newestEpoch therefore searches
// forward from that record, in exponentially growing steps.
func (s *epochStore) newestEpoch(ctx context.Context) (*epochRecord, error) {
	m, err := s.lastRecord(ctx, string(s.room)+".*")
	if m == nil {
		return nil, err
	}
	at, err := strconv.ParseUint(strings.TrimPrefix(m.Subject, stream.Subject(stream.RoomKeys, string(s.room)+".")), 10, 63)
	for step, leaps := uint64(1), true; err == nil && step > 0; {
		next, err := s.lastRecord(ctx, epochKey(s.room, at+step))
		if err != nil {
			return nil, err
		}
		if next != nil {
			m = next
			at += step
		}
		leaps = leaps && next != nil
		if leaps {
			step *= 2
		} else {
			step /= 2
		}
	}
	return s.decode(ctx, m) // it refuses a key without a number
}

// getEnvelope returns the room key of epoch e as encrypted for user, or nil if none is stored.
func (s *epochStore) getEnvelope(ctx context.Context, e *epochRecord, user bus.UserKey) ([]byte, error) {
	index := slices.IndexFunc(e.roster.Members, func(m seal.Member) bool { return m.User == user })
	if e.V == versionCompact && index >= 0 {
		m, err := s.lastRecord(ctx, e.packKey(index))
		switch at := index % envelopesPerRecord * seal.EnvelopeSize; {
		case err != nil:
			return nil, err
		case m == nil: // an owner can grant what an interrupted epoch lacks
		case len(m.Data) < at+seal.EnvelopeSize:
			return nil, bus.E(bus.Internal, "the stored keys for epoch %d of room %s are truncated", e.Epoch, s.room)
		default:
			return bytes.Clone(m.Data[at : at+seal.EnvelopeSize]), nil
		}
	}
	m, err := s.lastRecord(ctx, e.envelopeKey(user))
	if m == nil {
		return nil, err
	}
	var one envelopeRecord
	if err := json.Unmarshal(m.Data, &one); err != nil || one.V != 1 {
		return nil, bus.E(bus.Internal, "an envelope of epoch %d of room %s cannot be read: %w", e.Epoch, s.room, err)
	}
	return one.Envelope, nil
}

// maxAppointmentScan is the maximum number of older epochs that newEpochRecord scans for owners appointed by an admin.
// Epochs from earlier storage levels need this scan, and scanning all of them could exceed the request timeout.
const maxAppointmentScan = 64

// newEpochRecord builds the record for a new epoch with the given signed member list. newest is the preceding epoch, or
// nil for the first.
func (s *epochStore) newEpochRecord(ctx context.Context, roster *seal.Roster, newest *epochRecord) (*epochRecord, error) {
	state := s.reader.State()
	e := &epochRecord{
		V: versionPlain, Room: s.room, Epoch: roster.Epoch, Roster: roster.Bytes(),
		CreatedAt: state.Now.UTC().Truncate(time.Millisecond), roster: roster,
	}
	if state.Level < stream.Level7 {
		return e, nil
	}
	e.V = versionCompact
	if newest != nil {
		e.Ordinary = newest.Ordinary
	}
	for end := min(e.Ordinary+maxAppointmentScan, e.Epoch); e.Ordinary < end; e.Ordinary++ {
		next := e
		if e.Ordinary+1 < e.Epoch {
			var err error
			if next, err = s.requireEpoch(ctx, e.Ordinary+1); err != nil {
				return nil, err
			}
		}
		if next.roster.Appointed != nil {
			break
		}
	}
	if deltaBaseEpoch(e.Epoch) == 0 {
		return e, nil
	}
	base, err := s.requireEpoch(ctx, deltaBaseEpoch(e.Epoch))
	if err != nil {
		return nil, err
	}
	delta, err := encodeDelta(e.Roster, base.roster.Bytes())
	if err != nil {
		return nil, bus.E(bus.Internal, "compress a roster: %w", err)
	}
	// Later deltas are based on this roster, so it is stored in full unless the delta round-trips.
	if back, err := decodeDelta(delta, base.roster.Bytes()); err == nil && bytes.Equal(back, e.Roster) && len(delta) < len(back) {
		e.Roster = nil
		e.Delta = delta
	}
	return e, nil
}
