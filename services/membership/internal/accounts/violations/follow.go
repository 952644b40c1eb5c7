package violations

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"time"

	"unibus.internal/internal/tick"
)

const (
	// maxLineSize fits the longest subject and client name, even if the server and the journal both escape every byte.
	maxLineSize = 256 << 10
	// tailSize is how much of an existing log file is read, to find its last line.
	tailSize = 64 << 10
	// filePollInterval is the pause at the end of a log file.
	filePollInterval = 250 * time.Millisecond
)

// lineHandler receives one line of the server's log, and about when it was written.
type lineHandler func(line string, at time.Time)

// follow passes the last lines of the log at path to handle, and then each new one, until it fails or ctx is canceled.
// path is a log file, or a socket that sends the journal.
func follow(ctx context.Context, path string, now func() time.Time, handle lineHandler) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.Mode()&fs.ModeSocket == 0 {
		return followFile(ctx, path, now, handle)
	}

	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	return followJournal(conn, handle)
}

// followJournal reads the output of `journalctl --all --output json`.
func followJournal(r io.Reader, handle lineHandler) error {
	isContinuation := false
	return readLines(r, func(line []byte) {
		var entry struct {
			Message   string `json:"MESSAGE"`
			Micros    int64  `json:"__REALTIME_TIMESTAMP,string"`
			LineBreak string `json:"_LINE_BREAK"` // why the entry ends, unless at a newline
		}
		err := json.Unmarshal(line, &entry) // fails if the message isn't text, but still sets the other fields

		// The journal splits a long line into several entries. A client can choose what the later ones begin with.
		isWholeLine := !isContinuation && entry.LineBreak == ""
		isContinuation = entry.LineBreak == "line-max" || len(line) == 0
		if err == nil && isWholeLine {
			handle(entry.Message, time.UnixMicro(entry.Micros))
		}
	})
}

// followFile reads the end of a log file, and then what is appended to it. It ignores the times in the lines, because
// the server's time zone is unknown.
func followFile(ctx context.Context, path string, now func() time.Time, handle lineHandler) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return err
	}

	tail := io.NewSectionReader(f, max(0, info.Size()-tailSize), min(info.Size(), tailSize))
	if err := readLines(tail, func(line []byte) { handle(string(line), info.ModTime()) }); !errors.Is(err, io.EOF) {
		return err
	}

	appended := &growingFile{file: f, offset: info.Size(), pause: func() error { return tick.Pause(ctx, filePollInterval) }}
	return readLines(appended, func(line []byte) { handle(string(line), now()) })
}

// growingFile reads a file that is being appended to. At the end, it waits for more.
type growingFile struct {
	file   *os.File
	offset int64
	pause  func() error
}

func (g *growingFile) Read(p []byte) (int, error) {
	for {
		n, err := g.file.ReadAt(p, g.offset)
		g.offset += int64(n)
		if n > 0 {
			return n, nil
		}
		if !errors.Is(err, io.EOF) {
			return 0, err
		}

		if err := g.pause(); err != nil {
			return 0, err
		}
		if err := g.checkRotation(); err != nil {
			return 0, err
		}
	}
}

// checkRotation starts again at the beginning if the file has been emptied, which is how a local cluster rotates its
// logs. It fails if the file has been moved or replaced.
func (g *growingFile) checkRotation() error {
	opened, err := g.file.Stat()
	if err != nil {
		return err
	}
	current, err := os.Stat(g.file.Name())
	if err != nil {
		return err
	}
	if !os.SameFile(opened, current) {
		return errors.New("the file was replaced")
	}

	if opened.Size() < g.offset {
		g.offset = 0
	}
	return nil
}

// readLines calls handle with each complete line in r, until reading fails. A line that is too long is passed as an
// empty one, and never in pieces. The line is only valid during the call.
func readLines(r io.Reader, handle func(line []byte)) error {
	lines := bufio.NewReaderSize(r, maxLineSize)
	isTooLong := false
	for {
		line, err := lines.ReadSlice('\n')
		switch {
		case errors.Is(err, bufio.ErrBufferFull):
			isTooLong = true
		case err != nil:
			return err
		case isTooLong:
			isTooLong = false
			handle(nil)
		default:
			handle(line[:len(line)-1])
		}
	}
}
