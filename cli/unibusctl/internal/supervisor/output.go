package supervisor

import (
	"bytes"
	"strings"
	"sync"
)

// Output keeps the beginning and the end of what a command prints, and counts all of it. It is safe for concurrent use.
type Output struct {
	MaxHead, MaxTail int // in bytes

	mu         sync.Mutex
	head, tail []byte
	size       int64
}

func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.size += int64(len(p))
	o.head = append(o.head, p[:min(len(p), o.MaxHead-len(o.head))]...)
	o.tail = append(o.tail, p...)
	o.tail = o.tail[max(0, len(o.tail)-o.MaxTail):]
	return len(p), nil
}

// Head returns the beginning of the output, and the number of bytes that follow it.
func (o *Output) Head() (head []byte, omitted int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.head, o.size - int64(len(o.head))
}

// Tail returns up to maxLines of the last lines of the output, and the number of bytes before them. The first line is
// complete, unless the last line alone is longer than MaxTail.
func (o *Output) Tail(maxLines int) (lines []string, omitted int64) {
	o.mu.Lock()
	defer o.mu.Unlock()

	omitted = o.size - int64(len(o.tail))
	text := bytes.TrimRight(o.tail, " \t\r\n")
	if len(text) == 0 {
		return nil, omitted
	}

	lines = strings.Split(string(text), "\n")
	first := max(0, len(lines)-maxLines)
	if omitted > 0 && len(lines) > 1 {
		first = max(first, 1) // the first line may have lost its beginning
	}

	for _, line := range lines[:first] {
		omitted += int64(len(line)) + 1
	}
	return lines[first:], omitted
}

// LastLine returns the last line of output that is not blank, or "". A long line is cut to its last 2 KiB.
func (o *Output) LastLine() string {
	const maxBytes = 2 << 10
	lines, _ := o.Tail(1)
	if len(lines) == 0 {
		return ""
	}
	line := strings.TrimSpace(lines[0])
	if len(line) > maxBytes {
		return "..." + strings.ToValidUTF8(line[len(line)-maxBytes:], "")
	}
	return line
}
