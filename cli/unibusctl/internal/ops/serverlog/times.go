package serverlog

import (
	"regexp"
	"strconv"
	"strings"
	"time"
)

var fileTimePattern = regexp.MustCompile(`^(?:\[\d+\] )?(\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{6}) `)

// fileTime parses the timestamp at the start of a line in a server's log file. zone is the server's time zone.
func fileTime(line string, zone *time.Location) (time.Time, bool) {
	match := fileTimePattern.FindStringSubmatch(line)
	if match == nil {
		return time.Time{}, false
	}
	at, err := time.ParseInLocation("2006/01/02 15:04:05.000000", match[1], zone)
	return at, err == nil
}

// journalTime parses the timestamp at the start of a line from `journalctl -o short-unix`.
func journalTime(line string) (time.Time, bool) {
	word, _, _ := strings.Cut(line, " ")
	micros, err := strconv.ParseInt(strings.Replace(word, ".", "", 1), 10, 64)
	return time.UnixMicro(micros), err == nil && strings.Contains(word, ".")
}
