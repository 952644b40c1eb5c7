package client

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/safefile"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/userfile"
)

// Trust records the user keys and encrypted rooms that a client has seen, so that the client can detect if the servers
// later present different ones. Each key and room is trusted on first use. See Keys.
type Trust struct {
	V       int                          `json:"v"`
	Users   map[bus.UserKey]TrustedUser  `json:"users"`
	Handles map[bus.Handle]bus.UserKey   `json:"handles"` // the key that each username stands for
	Rooms   map[bus.RoomID]TrustedRoom   `json:"rooms"`
	Admins  map[bus.UserKey]TrustedAdmin `json:"admins"` // admins who may appoint owners
}

// TrustedUser is the newest encryption key that a user has signed, as far as the
// client knows.
type TrustedUser struct {
	N        uint64     `json:"n,omitempty"` // number of the key; 0: none seen
	Key      *seal.Hash `json:"key,omitempty"`
	Seen     time.Time  `json:"seen"`
	Verified *time.Time `json:"verified,omitempty"` // when the users compared their fingerprints
}

// TrustedRoom identifies the newest roster (signed member list) that the client has accepted for a room. The client
// rejects older rosters, and any different roster for the same epoch (key generation).
type TrustedRoom struct {
	Epoch    uint64     `json:"epoch"` // 0: the client accepts any; see Keys.ForgetRoom
	Roster   seal.Hash  `json:"roster"`
	Seen     time.Time  `json:"seen"`
	Verified *time.Time `json:"verified,omitempty"` // when members compared the room's fingerprint, in this epoch or an earlier one

	Appointed uint64  `json:"appointed,omitempty"` // the user knows of the appointments up to this epoch
	Skipped   Skipped `json:"skipped,omitzero"`
}

// Skipped records where the client started verifying a room's history of rosters (signed member lists). If the client
// skipped the earliest rosters, Skipped identifies the oldest one that it did verify. Otherwise, it is the zero value.
type Skipped struct {
	Epoch  uint64    `json:"epoch"`
	Roster seal.Hash `json:"roster"`
}

// startEpoch returns the first epoch (key generation) whose signed member list a new process must load. The process
// needs the newest accepted list, and every list with an owner appointment that the user has not been alerted to.
func (t TrustedRoom) startEpoch() uint64 { return min(t.Epoch, t.Appointed) }

// TrustedAdmin is an admin whom the user trusts to appoint owners.
type TrustedAdmin struct {
	Seen time.Time `json:"seen"`
}

const trustVersion = 1

// pinHandle records that username belongs to key. It returns a bus.Forbidden error if the username is already recorded
// with a different key.
func (t *Trust) pinHandle(username bus.Handle, key bus.UserKey) error {
	if username == "" {
		return nil
	}

	if pinned, known := t.Handles[username]; known && pinned != key {
		return bus.E(bus.Forbidden,
			"the servers say that %s has another key: %s, and no longer %s. Either they replaced it, or someone is impersonating them",
			username, key, pinned).
			WithHint("unibusctl user verify %s", username)
	}

	t.Handles[username] = key
	return nil
}

// pinEncryptionKey checks a user's encryption key against the newest one recorded, and records it. It returns a
// bus.Forbidden error if the key is not signed by the user, is older than the recorded key, or differs from a recorded
// key with the same number.
func (t *Trust) pinEncryptionKey(user bus.UserKey, key *bus.EncryptionKey, now time.Time) error {
	if err := key.Verify(user); err != nil {
		return bus.E(bus.Forbidden, "the encryption key that the servers returned for %s is not signed by that user: %w", user, err)
	}

	known := t.Users[user]
	hash := seal.HashOf(key.Public)
	switch {
	case key.N < known.N: // N is the key's number, which grows with each new key
		return bus.E(bus.Forbidden, "the servers returned encryption key %d for %s, but this client has already seen a newer one, %d",
			key.N, user, known.N)
	case key.N == known.N && known.Key != nil && *known.Key != hash:
		return bus.E(bus.Forbidden, "%s has signed two encryption keys under the number %d", user, key.N)
	case key.N > known.N:
		known.N = key.N
		known.Key = &hash
	}

	if known.Seen.IsZero() {
		known.Seen = now
	}
	t.Users[user] = known
	return nil
}

// TrustStore stores a Trust. Update reads it, passes it to f, and writes what f has
// changed. No other Update runs meanwhile. If f returns an error, Update writes
// nothing and returns that error. Implementations must be safe for concurrent use.
type TrustStore interface {
	Update(f func(*Trust) error) error
}

// MemoryTrust returns an in-memory TrustStore. Its contents are lost when the application exits, so after a restart the
// client can't detect servers that present outdated keys or member lists. Use [FileTrust] to keep that protection.
func MemoryTrust() TrustStore { return &memoryTrust{} }

type memoryTrust struct {
	mu    sync.Mutex
	bytes []byte
}

func (m *memoryTrust) Update(f func(*Trust) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	b, _, err := applyTrustUpdate(m.bytes, f)
	if err == nil {
		m.bytes = b
	}
	return err
}

// applyTrustUpdate decodes the serialized Trust in old, which may be empty, and applies update to it. It returns the
// new serialized form, and whether update changed anything.
func applyTrustUpdate(old []byte, update func(*Trust) error) (data []byte, changed bool, err error) {
	// Start with empty maps, so that update can write to all of them.
	t := &Trust{
		Users: map[bus.UserKey]TrustedUser{}, Handles: map[bus.Handle]bus.UserKey{},
		Rooms: map[bus.RoomID]TrustedRoom{}, Admins: map[bus.UserKey]TrustedAdmin{},
	}
	if len(bytes.TrimSpace(old)) > 0 {
		var stored Trust
		if err := json.Unmarshal(old, &stored); err != nil {
			return nil, false, bus.E(bus.Internal, "cannot read the trust store: %w", err)
		}
		if stored.V != trustVersion {
			return nil, false, bus.E(bus.Internal, "the trust store is from a later release (version %d)", stored.V)
		}
		maps.Copy(t.Users, stored.Users)
		maps.Copy(t.Handles, stored.Handles)
		maps.Copy(t.Rooms, stored.Rooms)
		maps.Copy(t.Admins, stored.Admins)
	}
	t.V = trustVersion

	// Encode before and after the update, to find out whether it changed anything.
	before, err := json.MarshalIndent(t, "", " ")
	if err != nil {
		return nil, false, bus.E(bus.Internal, "cannot write the trust store: %w", err)
	}
	if err := update(t); err != nil {
		return nil, false, err
	}
	data, err = json.MarshalIndent(t, "", " ")
	if err != nil {
		return nil, false, bus.E(bus.Internal, "cannot write the trust store: %w", err)
	}
	return append(data, '\n'), !bytes.Equal(data, before), nil
}

// FileTrust returns a TrustStore backed by a file with mode 0600. On Unix, several applications can share the file.
// Update replaces the whole file. It returns a bus.Forbidden error if other users can write to the file, because they
// could then decide whom to trust.
func FileTrust(path string) TrustStore { return &fileTrust{path: path} }

type fileTrust struct {
	path string
	mu   sync.Mutex
}

// Update implements TrustStore. It holds a lock file while it reads and replaces the trust file.
func (ft *fileTrust) Update(f func(*Trust) error) error {
	ft.mu.Lock()
	defer ft.mu.Unlock()

	// Reading must also work where nothing can be written, so a failure to lock matters only if there is a change to
	// save.
	unlock, writeErr := safefile.Lock(ft.path + ".lock")
	if writeErr == nil {
		defer unlock()
	}

	old, err := ft.read()
	if err != nil {
		return err
	}
	data, changed, err := applyTrustUpdate(old, f)
	if err != nil || !changed {
		return err
	}

	if writeErr == nil {
		writeErr = safefile.Replace(ft.path, data)
	}
	if writeErr != nil {
		if e := new(fs.PathError); errors.As(writeErr, &e) { // the PathError would repeat the path
			writeErr = e.Err
		}
		return bus.E(bus.Invalid, "encrypted rooms need a trust file to remember other users' keys, but %s cannot be written: %w",
			ft.path, writeErr).
			WithHint("set UNIBUS_TRUST or --trust to a writable file on persistent storage. In Go, pass the path to FileTrust")
	}
	return nil
}

// read returns the content of the trust file, or nil if it doesn't exist. It rejects a file that other users can write
// to.
func (ft *fileTrust) read() ([]byte, error) {
	info, err := os.Stat(ft.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, bus.E(bus.Internal, "cannot read the trust store: %w", err)
	case info.Mode().Perm()&0o022 != 0:
		return nil, bus.E(bus.Forbidden, "the trust file %s is unsafe, because it is writable by others",
			ft.path).WithHint("chmod 600 %s", ft.path)
	}

	b, err := userfile.ReadText(ft.path)
	if err != nil {
		return nil, bus.E(bus.Internal, "cannot read the trust store: %w", err)
	}
	return b, nil
}
