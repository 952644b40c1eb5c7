// Package natswire finds the boundaries between operations (such as PUB and MSG) in the NATS client protocol. It is for code
// that relays NATS connections, such as the proxy and the WebSocket bridge.
package natswire

import (
	"bufio"
	"bytes"
	"io"
	"strconv"
	"strings"
)

// HasVerb reports whether a NATS protocol line starts with verb, such as "PUB", followed by whitespace. The match is
// case-insensitive, but verb itself must be in upper case.
func HasVerb(line []byte, verb string) bool {
	n := len(verb)
	if len(line) <= n || strings.IndexByte(" \t\r\n", line[n]) < 0 {
		return false
	}

	for i := range n {
		matchesLowerCase := verb[i] >= 'A' && line[i] == verb[i]+'a'-'A' // only a letter has a lower-case form
		if line[i] != verb[i] && !matchesLowerCase {
			return false
		}
	}
	return true
}

// PayloadSize returns the number of bytes that follow a message's control line: the size in the line's last field, plus
// the trailing CRLF. ok is false if that field isn't a valid size.
func PayloadSize(line []byte) (size int, ok bool) {
	line = bytes.TrimRight(line, " \t\r\n")
	n, err := strconv.ParseUint(string(line[bytes.LastIndexAny(line, " \t")+1:]), 10, 30) // a size must fit in 30 bits
	if err != nil {
		return 0, false
	}
	return int(n) + len("\r\n"), true
}

// CopyPayload copies n bytes from in to out. It avoids io.CopyN, which would let out read from in through ReadFrom. A
// read from in may flush out, and that must not happen in the middle of such a call.
func CopyPayload(out io.Writer, in *bufio.Reader, n int) error {
	for n > 0 {
		// Wait until at least one byte is buffered, then copy only what is buffered.
		if _, err := in.Peek(1); err != nil {
			return err
		}
		chunk, _ := in.Peek(min(n, in.Buffered()))
		if _, err := out.Write(chunk); err != nil {
			return err
		}
		_, _ = in.Discard(len(chunk))
		n -= len(chunk)
	}
	return nil
}
