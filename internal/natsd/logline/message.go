package logline

import (
	"strconv"
	"strings"
)

// Message returns a line without the process ID and time at its start, such as "[INF] Server is ready". isFromServer is
// false if the line doesn't have nats-server's format.
func Message(line string) (message string, isFromServer bool) {
	const digits = "0123456789"
	if rest, hasPID := strings.CutPrefix(strings.TrimLeft(strings.TrimPrefix(line, "["), digits), "] "); hasPID {
		line = rest
	}
	message = strings.TrimLeft(line, digits+"/:. ")

	level, _, _ := strings.Cut(message, " ")
	return message, len(level) == len("[INF]") && level[0] == '[' && level[4] == ']'
}

// ConnectionID returns the ID of the client connection that a result of Message is about. It reads only the start, which
// the server writes before any text of the client: [ERR] 192.0.2.7:4711 - cid:9 - ...
func ConnectionID(message string) (cid uint64, isAboutClient bool) {
	_, rest, _ := strings.Cut(message, " ") // the level
	_, rest, _ = strings.Cut(rest, " ")     // the address
	rest, hasID := strings.CutPrefix(rest, "- cid:")
	number, _, _ := strings.Cut(rest, " ")
	cid, err := strconv.ParseUint(number, 10, 64)
	return cid, hasID && err == nil
}
