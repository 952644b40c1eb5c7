package storecheck

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"unibus.internal/internal/atomicfile"
)

// This file stores the ledgers.

func (s *Store) ledgerDir() string { return filepath.Join(s.stateDir, "ledger") }

// accountLedgerDir holds the ledgers of application streams, whose names can be the same as those of unibus's own.
func (s *Store) accountLedgerDir() string { return filepath.Join(s.stateDir, "account-ledger") }

// ledgerPath returns the file for the ledger of the stream with the given ID. An application stream gets a directory,
// because its name may be too long for a file name with a suffix.
func (s *Store) ledgerPath(id string) string {
	if IsAccountStream(id) {
		return filepath.Join(s.accountLedgerDir(), idPath(id), "ledger.json")
	}
	return filepath.Join(s.ledgerDir(), id+".json")
}

// ledgerFile is the on-disk form of a ledger, the record of a replica's last verified state. It has a checksum because
// it shares the disk with the files it describes, and a corrupt ledger would make good files look damaged.
type ledgerFile struct {
	Version  int             `json:"version"`
	Checksum uint64          `json:"checksum"`
	Ledger   json.RawMessage `json:"ledger"`
}

func ledgerChecksum(data []byte) uint64 {
	h := newHash("ledger")
	_, _ = h.Write(data)
	return h.Sum64()
}

func (s *Store) saveLedger(r *replica) error { return s.writeLedger(r, atomicfile.SyncFile) }

// writeLedger saves r's ledger (its last verified state) with a checksum. With SyncNothing, a power cut may leave
// the previous ledger, or none.
func (s *Store) writeLedger(r *replica, sync atomicfile.Sync) error {
	data, err := json.Marshal(r.ledger)
	if err != nil {
		return err
	}

	path := s.ledgerPath(r.id())
	if err := s.mkdir(filepath.Dir(path)); err != nil {
		return err
	}
	if err := writeJSON(path, ledgerFile{1 /* version */, ledgerChecksum(data), data}, 0o600, sync); err != nil {
		return err
	}

	// Remember this version of the file, so that loadLedgers doesn't read it back.
	s.ledgerFiles[r.id()], err = stat(path)
	return err
}

// listLedgers returns the file information of each saved ledger (a replica's last verified state), by stream ID. The
// ledgers of application streams and of unibus's own streams are in separate directories.
func (s *Store) listLedgers() (map[string]fileInfo, error) {
	ids, err := listIDs(s.accountLedgerDir())
	names, listErr := listDir(s.ledgerDir())
	for _, name := range names {
		if id, isLedger := strings.CutSuffix(name, ".json"); isLedger {
			ids = append(ids, id)
		}
	}

	files := map[string]fileInfo{}
	for _, id := range ids {
		if info, err := stat(s.ledgerPath(id)); err == nil {
			files[id] = info
		}
	}
	return files, errors.Join(err, listErr)
}

// loadLedgers updates s.replicas with the ledgers (last verified states) that another process has written or deleted
// since the last call. An unreadable ledger is treated as missing.
func (s *Store) loadLedgers() error {
	files, err := s.listLedgers()
	if err != nil {
		return err
	}

	for id := range s.ledgerFiles {
		if _, found := files[id]; !found { // somebody has emptied the store
			delete(s.ledgerFiles, id)
			delete(s.replicas, id)
		}
	}

	for id, info := range files {
		if info == s.ledgerFiles[id] { // unchanged
			continue
		}
		s.ledgerFiles[id] = info

		var file ledgerFile
		r := &replica{}
		if readJSON(s.ledgerPath(id), &file) != nil || file.Version != 1 || file.Checksum != ledgerChecksum(file.Ledger) ||
			json.Unmarshal(file.Ledger, &r.ledger) != nil {
			s.log.Warn("cannot read a ledger; starting a new one", "stream", id)
			delete(s.replicas, id)
			continue
		}
		s.replicas[id] = r
	}
	return nil
}

// removeLedger forgets the replica with the given ID, and deletes its ledger.
func (s *Store) removeLedger(id string) error {
	delete(s.replicas, id)
	delete(s.ledgerFiles, id)
	if IsAccountStream(id) {
		return os.RemoveAll(filepath.Dir(s.ledgerPath(id)))
	}
	return ignoreMissing(os.Remove(s.ledgerPath(id)))
}
