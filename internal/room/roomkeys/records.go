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
	"unibus.internal/bus/seal"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/natsd/stream"
)

// Each change of members starts a new epoch, with a roster entry and an encrypted room key (envelope) for every member.
// These are stored compactly. Rosters, which are kept permanently, are stored as deltas.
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

// Finishes is a marker method that exempts the record from the check for free space when it is written. NewEpoch has
// already checked the space for the whole epoch.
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
	value, _ := json.Marshal(envelopeRecord{V: 1, Envelope: envelope}) // can't fail for numbers and bytes
	return kvEntry{e.envelopeKey(user), value}
}

// envelopeEntries returns the KV entries that store the members' encrypted room keys (envelopes), which must be in the
// order of the roster's members. The plain format has one entry for each member. The compact format packs
// envelopesPerRecord envelopes into each entry.
func (e *epochRecord) envelopeEntries(envelopes [][]byte) (entries []kvEntry) {
	for index, envelope := range envelopes {
		switch {
		case e.V == versionPlain:
			entries = append(entries, e.singleEnvelopeEntry(e.roster.Members[index].User, envelope))
		case index%envelopesPerRecord == 0: // the first envelope of a pack; the others are stored with it
			entries = append(entries, kvEntry{e.packKey(index), slices.Concat(envelopes[index:min(index+envelopesPerRecord, len(envelopes))]...)})
		}
	}
	return entries
}

// deltaBaseEpoch returns the earlier epoch (key generation) on which the given epoch's member list is based: the list
// is stored as the differences from that epoch's. It returns 0 if the list is stored in full, as it is for epochs 1,
// 257, 513 and so on.
//
// For example, epoch 8 is based on 7, 7 on 5, and 5 on 1. The base is usually recent, so the differences are small, and
// a full list is at most eight steps away.
func deltaBaseEpoch(epoch uint64) uint64 {
	n := epoch - 1 // the number of earlier epochs
	if n%fullRosterInterval == 0 {
		return 0
	}

	// Clear the lowest set bit of n, and add 1 to get an epoch again. For epoch 7, n is 0b110. That becomes 0b100,
	// which gives epoch 5.
	return n&(n-1) + 1
}

// encodeDelta compresses a roster with another one as the dictionary.
func encodeDelta(roster, base []byte) ([]byte, error) {
	w, err := zstd.NewWriter(nil, zstd.WithEncoderDictRaw(0, base), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(2*maxRosterSize), zstd.WithEncoderCRC(false)) // no checksum is needed, because a roster is signed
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

// lastRecord returns the newest record whose key matches key, which may contain a wildcard. It returns nil if there is
// none, or if that record was deleted.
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

// getEpoch returns the record of an epoch (key generation), or nil if there is none.
func (s *epochStore) getEpoch(ctx context.Context, epoch uint64) (*epochRecord, error) {
	if e, isCached := s.cache[epoch]; isCached {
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
	if err != nil {
		return nil, err
	}
	if e == nil {
		return nil, bus.E(bus.Internal, "the key history of room %s is missing epoch %d, although it has later ones", s.room, epoch)
	}
	return e, nil
}

// decode parses and caches the stored record of an epoch (key generation), including its signed member list (roster).
// If the roster is stored as a delta, decode also reads the earlier epoch on which it is based.
func (s *epochStore) decode(ctx context.Context, m *stream.Message) (_ *epochRecord, err error) {
	record := &epochRecord{rev: m.Sequence}
	if err := json.Unmarshal(m.Data, record); err != nil {
		return nil, bus.E(bus.Internal, "the record of an epoch of room %s cannot be read: %w", s.room, err)
	}

	isKnownVersion := record.V == versionPlain || record.V == versionCompact
	matchesKey := record.Room == s.room && m.Subject == stream.Subject(stream.RoomKeys, epochKey(s.room, record.Epoch))
	if !isKnownVersion || !matchesKey {
		return nil, bus.E(bus.Internal, "the record of an epoch of room %s cannot be read: it has an unknown version or the wrong key", s.room)
	}

	rosterError := func(err error) error {
		return bus.E(bus.Internal, "the roster of epoch %d of room %s cannot be read: %w", record.Epoch, s.room, err)
	}
	rosterBytes := record.Roster
	if record.Delta != nil && deltaBaseEpoch(record.Epoch) > 0 {
		base, err := s.requireEpoch(ctx, deltaBaseEpoch(record.Epoch))
		if err != nil {
			return nil, err
		}
		rosterBytes, err = decodeDelta(record.Delta, base.roster.Bytes())
		if err != nil {
			return nil, rosterError(err)
		}
	}
	record.roster, err = seal.ParseRoster(rosterBytes)
	if err != nil {
		return nil, rosterError(err)
	}

	s.cache[record.Epoch] = record
	return record, nil
}

// newestEpoch returns the record of the room's newest epoch (key generation), or nil if the room has no key yet. Epochs
// are numbered 1, 2, 3 and so on, without gaps.
func (s *epochStore) newestEpoch(ctx context.Context) (*epochRecord, error) {
	// Start from the epoch record that was written last, and take its number from its subject. That is usually the
	// newest epoch, but not always: an older record may have been rewritten to mark it complete, and a restore writes
	// them in any order.
	newest, parseErr := s.lastRecord(ctx, string(s.room)+".*")
	if newest == nil {
		return nil, parseErr
	}

	epoch, parseErr := strconv.ParseUint(strings.TrimPrefix(newest.Subject, stream.Subject(stream.RoomKeys, string(s.room)+".")), 10, 63)

	// Search forward for the last epoch that exists. Double the step until an epoch is missing, and from then on halve
	// it. For example, starting from 5 when the newest is 9, this tries 6, 8, 12 (missing), 10 (missing) and 9.
	for step, isDoubling := uint64(1), true; parseErr == nil && step > 0; {
		next, err := s.lastRecord(ctx, epochKey(s.room, epoch+step))
		if err != nil {
			return nil, err
		}
		if next != nil {
			newest = next
			epoch += step
		}

		isDoubling = isDoubling && next != nil
		if isDoubling {
			step *= 2
		} else {
			step /= 2
		}
	}
	return s.decode(ctx, newest) // if parsing the number failed, decode rejects the record
}

// getEnvelope returns the room key of epoch e as encrypted for user (an envelope), or nil if none is stored.
func (s *epochStore) getEnvelope(ctx context.Context, e *epochRecord, user bus.UserKey) ([]byte, error) {
	// In the compact format, the envelopes of the roster's members are packed several to a record.
	index := slices.IndexFunc(e.roster.Members, func(m seal.Member) bool { return m.User == user })
	if e.V == versionCompact && index >= 0 {
		m, err := s.lastRecord(ctx, e.packKey(index))
		switch offset := index % envelopesPerRecord * seal.EnvelopeSize; {
		case err != nil:
			return nil, err
		case m == nil: // pruned or never written, but an owner may have granted the key separately
		case len(m.Data) < offset+seal.EnvelopeSize:
			return nil, bus.E(bus.Internal, "the stored keys for epoch %d of room %s are truncated", e.Epoch, s.room)
		default:
			return bytes.Clone(m.Data[offset : offset+seal.EnvelopeSize]), nil
		}
	}

	// Otherwise the envelope has a record of its own.
	m, err := s.lastRecord(ctx, e.envelopeKey(user))
	if m == nil {
		return nil, err
	}

	var record envelopeRecord
	if err := json.Unmarshal(m.Data, &record); err != nil || record.V != 1 {
		return nil, bus.E(bus.Internal, "an envelope of epoch %d of room %s cannot be read: %w", e.Epoch, s.room, err)
	}
	return record.Envelope, nil
}

// maxAppointmentScan is the maximum number of older epochs that newEpochRecord scans for owners appointed by an admin.
// Epochs from earlier storage levels need this scan, and scanning all of them could exceed the request timeout.
const maxAppointmentScan = 64

// newEpochRecord builds the record for a new epoch (generation) of an encrypted room's key. roster is its signed member
// list, and previous is the preceding epoch, or nil for the first.
//
// The record has two optimizations: it tells new clients how many old rosters they may skip, and it
// usually stores the roster as a delta against an earlier one.
func (s *epochStore) newEpochRecord(ctx context.Context, roster *seal.Roster, previous *epochRecord) (*epochRecord, error) {
	record := &epochRecord{
		V: versionCompact, Room: s.room, Epoch: roster.Epoch, Roster: roster.Bytes(),
		CreatedAt: s.reader.State().Now.UTC().Truncate(time.Millisecond), roster: roster,
	}

	// Clients verify the chain of rosters, but may skip a beginning in which no admin has appointed an owner.
	// record.Ordinary is the last epoch of that beginning. If the first appointment is in epoch 5, it stays 4 forever.
	// With none, it is this epoch.
	//
	// Start from the previous record's value.
	if previous != nil {
		record.Ordinary = previous.Ordinary
	}

	// Advance it one epoch at a time, as long as the following epoch has no appointment. That is normally one step.
	// Records from older levels lack the value, so catch up on a limited number of them.
	for scanEnd := min(record.Ordinary+maxAppointmentScan, record.Epoch); record.Ordinary < scanEnd; record.Ordinary++ {
		following := record // the following epoch is the new one, or else a stored one
		if record.Ordinary+1 < record.Epoch {
			var err error
			if following, err = s.requireEpoch(ctx, record.Ordinary+1); err != nil {
				return nil, err
			}
		}
		if following.roster.Appointed != nil {
			break
		}
	}

	// Store the roster as a delta, except in the epochs that regularly store it in full, which have no base epoch.
	if deltaBaseEpoch(record.Epoch) == 0 {
		return record, nil
	}

	base, err := s.requireEpoch(ctx, deltaBaseEpoch(record.Epoch))
	if err != nil {
		return nil, err
	}
	delta, err := encodeDelta(record.Roster, base.roster.Bytes())
	if err != nil {
		return nil, bus.E(bus.Internal, "compress a roster: %w", err)
	}
	// Later deltas are based on this roster, so use the delta only if it decodes correctly. It must also be smaller.
	if decoded, err := decodeDelta(delta, base.roster.Bytes()); err == nil && bytes.Equal(decoded, record.Roster) &&
		len(delta) < len(decoded) {
		record.Roster = nil
		record.Delta = delta
	}
	return record, nil
}
