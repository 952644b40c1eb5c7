package backup

import (
	"bufio"
	"fmt"
	"os"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// SaveCopy writes the messages of the named stream to a new file at path, which must not exist. at is the time to
// record for the copy. each must pass every message to emit, and the stream extent that it returns is SaveCopy's
// result.
//
// The file has the backup's line format but is unencrypted. Anyone with the ops seed (the operator's NATS key) can read
// the streams anyway, and repairing a stream should not require a second key.
func SaveCopy(
	path, name string, at time.Time, each func(emit func(stream.Record) error) (stream.Extent, error),
) (extent stream.Extent, err error) {
	f, err := localfile.NewPendingFile(path, 0o600)
	if err != nil {
		return extent, fmt.Errorf("cannot write the stream's copy to file %s: %w", path, err)
	}
	defer f.Cleanup()

	w := bufio.NewWriterSize(f, 64<<10)
	part := partSource{name: name, stream: name, created: at}
	part.forEachRecord = func(emit func(stream.Record) error) (_ stream.Extent, err error) {
		extent, err = each(emit)
		return extent, err
	}
	if _, err := writeLines(w, snapshotInfo{at, stream.FirstLevel}, []partSource{part}); err != nil {
		return extent, err
	}

	if err := w.Flush(); err != nil {
		return extent, err
	}
	if err := f.Sync(); err != nil {
		return extent, err
	}
	return extent, commitFile(f, path)
}

// OpenCopy returns a function that iterates over the records in a file written by SaveCopy. The function fails unless
// the file is a copy of the named stream. It may be called repeatedly.
func OpenCopy(path, name string) rescue.Copy {
	return func(each func(stream.Record) error) error {
		_, err := scanCopy(path, name, each)
		return err
	}
}

// scanCopy calls each for the records in a copy of the named stream, and returns when the copy was saved.
func scanCopy(path, name string, each func(stream.Record) error) (savedAt time.Time, _ error) {
	f, err := os.Open(path)
	if err != nil {
		return savedAt, fmt.Errorf("cannot read the saved copy of the stream: %w", err)
	}
	defer f.Close() //nolint:errcheck // nothing was written

	checkName := func(p rescue.Part) error {
		if p.Name != name {
			return bus.E(bus.Invalid, "file %s is a copy of stream %s, not of stream %s", path, wording.Quote(p.Name), name)
		}
		return nil
	}
	info, counts, err := scanLines(f,
		lineHandler{onPartBegin: checkName, onRecord: func(_ string, r stream.Record) error { return each(r) }})
	if err != nil {
		return info.at, err
	}
	if len(counts) != 1 {
		return info.at, bus.E(bus.Invalid, "file %s is not a copy of a stream", path)
	}
	return info.at, nil
}
