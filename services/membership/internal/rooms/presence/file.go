package presence

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/internal/atomicfile"
)

// fileName is the name of the ledger's file in the state directory.
const fileName = "presence.json"

// load merges the saved presence records in dir into the ledger. A missing file is not an error, and a corrupt one adds
// nothing.
func (l *ledger) load(dir string) error {
	data, err := os.ReadFile(filepath.Join(dir, fileName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	var s snapshot
	if err := json.Unmarshal(data, &s); err != nil {
		return err
	}
	l.merge(s)
	return nil
}

// save atomically replaces the ledger's file in dir. It doesn't sync the file: after a power failure the other nodes
// have the data, and if no node has it, tracking simply starts over.
func (l *ledger) save(dir string) error {
	all, _ := l.changesAfter(0) // version 0 selects everything
	data, err := json.Marshal(all)
	if err != nil {
		return err
	}

	return atomicfile.Write(filepath.Join(dir, fileName), data, 0o600, atomicfile.SyncNothing)
}
