package lastlease

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"unibus.internal/internal/atomicfile"
)

const fileName = "last-lease.json"

// historyFile keeps the lease history from one run of the service to the next.
type historyFile struct {
	dir string
	log *slog.Logger
}

// load reads the saved record of when this service last had a lease. If there is no state directory, or the file is
// missing or unreadable, it returns the zero history, which counts as no lease for a long time.
func (f historyFile) load() history {
	if f.dir == "" {
		return history{}
	}

	h, err := readHistory(filepath.Join(f.dir, fileName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.log.Warn("cannot read the time of the last lease, so old connections are closed unless a lease comes soon", "err", err)
		return history{}
	}
	return h
}

func readHistory(path string) (history, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return history{}, err
	}
	var h history
	err = json.Unmarshal(data, &h)
	return h, err
}

// saveEach saves histories until the channel is closed. It logs the first of a series of failures.
func (f historyFile) saveEach(histories <-chan history) {
	hasFailed := false
	for h := range histories {
		err := f.save(h)
		if err != nil && !hasFailed {
			f.log.Warn("cannot save the time of the last lease, so a restart without a quorum may close old connections", "err", err)
		}
		hasFailed = err != nil
	}
}

// save replaces the history file atomically. It does not sync: the history matters only for connections that are still
// open, and none survives a crash of the host.
func (f historyFile) save(h history) error {
	if f.dir == "" {
		return errors.New("UNIBUS_STATE_DIR is not set")
	}

	data, err := json.Marshal(h)
	if err != nil {
		return err
	}

	return atomicfile.Write(filepath.Join(f.dir, fileName), data, 0o600, atomicfile.SyncNothing)
}
