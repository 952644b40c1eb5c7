package auditexport

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// NewReader returns a reader for the original text of an audit export that was compressed by logrotate or saved by a
// Windows editor. It undoes gzip, a byte order mark and its encoding, CRLF and trailing blank lines. None of these
// alters an entry, so the result must still match the hashes exactly. For other formats it returns an error that names
// the format, so that they are not mistaken for tampering.
func NewReader(file io.Reader) (io.Reader, error) {
	in := bufio.NewReader(file)
	if startsWith(in, "\x1f\x8b") {
		unzipped, err := gzip.NewReader(in)
		if err != nil {
			return nil, err
		}
		in = bufio.NewReader(unzipped)
	}

	// Recognize other compression formats by their magic bytes.
	for magic, tool := range map[string]string{
		"\xfd7zXZ": "xzcat", "\x28\xb5\x2f\xfd": "zstdcat", "BZh": "bzcat",
		"PK\x03\x04": "unzip -p",
	} {
		if startsWith(in, magic) {
			return nil, fmt.Errorf("only gzip compression is supported: unpack the file with %s", tool)
		}
	}

	in = bufio.NewReader(transform.NewReader(in, unicode.BOMOverride(transform.Nop)))
	if startsWith(in, "{\x00\"") || startsWith(in, "\x00{") {
		return nil, errors.New("the file is UTF-16 without a byte order mark: save it as UTF-8")
	}

	// Reject the file in which an export saves its position. That file starts with a sequence number padded to 20
	// digits.
	const cursorDigits = 20
	if head, _ := in.Peek(cursorDigits + 1); len(head) > cursorDigits && len(bytes.Trim(head[:cursorDigits], "0123456789")) == 0 {
		return nil, errors.New("this is an export's progress file, not an audit log: specify only the exported log files")
	}

	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 2*maxMessageBytes)
	return &lineReader{lines: lines}, nil
}

func startsWith(in *bufio.Reader, magic string) bool {
	head, _ := in.Peek(len(magic)) // the next read returns any error
	return string(head) == magic
}

// lineReader is a reader that normalizes line endings to LF and drops trailing blank lines. It does not terminate an
// incomplete last line, because a running export may still be writing it.
type lineReader struct {
	lines      *bufio.Scanner
	blankLines int    // blank lines seen since lastLine
	lastLine   []byte // latest non-blank line, buffered because it may be the final one
	pending    bytes.Buffer
	done       bool
}

// Read implements io.Reader. It passes on the input's lines, but drops trailing blank lines. To do so, it holds each
// line back in r.lastLine until the next non-blank line arrives.
func (r *lineReader) Read(p []byte) (int, error) {
	for r.pending.Len() == 0 && !r.done {
		r.done = !r.lines.Scan()
		switch {
		case r.done:
			// End of input. End the last line with a newline only if it is valid JSON, so that a line that was cut off
			// still looks incomplete.
			r.pending.Write(r.lastLine)
			if json.Valid(r.lastLine) {
				r.pending.WriteByte('\n')
			}
		case len(bytes.TrimSpace(r.lines.Bytes())) == 0:
			r.blankLines++
		default:
			// The buffered line and the blank lines after it weren't the end, so pass them on.
			if r.lastLine != nil {
				r.pending.Write(append(r.lastLine, '\n'))
			}
			r.pending.Write(bytes.Repeat([]byte("\n"), r.blankLines))
			r.lastLine = bytes.Clone(r.lines.Bytes())
			r.blankLines = 0
		}
	}

	if err := r.lines.Err(); errors.Is(err, bufio.ErrTooLong) {
		return 0, fmt.Errorf("a line is longer than %d MiB, so this isn't an exported audit log", 2*maxMessageBytes>>20)
	} else if err != nil {
		return 0, err
	}
	return r.pending.Read(p)
}
