package pager

import (
	"regexp"
	"strings"

	"unibus.internal/bus"
)

var assignmentPattern = regexp.MustCompile(`^(?:export[ \t]+)?([A-Za-z_][A-Za-z0-9_]*)[ \t]*=[ \t]*`)

// ParseEnvFile parses NAME=VALUE lines using the quoting rules of systemd's EnvironmentFile, without expanding variables.
// Unlike systemd, it accepts a byte order mark, UTF-16 and an "export" prefix. ignored lists the numbers of lines that are
// neither assignments nor comments. Errors never quote the file, because it contains secrets.
func ParseEnvFile(data []byte) (values map[string]string, ignored []int, err error) {
	text := string(bus.NormalizeText(data))
	values = map[string]string{}
	for rest := text; ; {
		// A byte order mark also comes in the middle of files that were joined.
		if rest = strings.TrimLeft(rest, " \t\r\n\uFEFF"); rest == "" {
			return values, ignored, nil
		}
		line := 1 + strings.Count(text[:len(text)-len(rest)], "\n")
		match := assignmentPattern.FindStringSubmatch(rest)
		if match == nil {
			if rest[0] != '#' && rest[0] != ';' {
				ignored = append(ignored, line)
			}
			_, rest, _ = strings.Cut(rest, "\n")
			continue
		}
		var isClosed bool
		if values[match[1]], rest, isClosed = cutValue(rest[len(match[0]):]); !isClosed {
			return nil, nil, bus.E(bus.Invalid, "line %d: the quote of %s is not closed", line, match[1])
		}
		if strings.ContainsRune(values[match[1]], 0) {
			return nil, nil, bus.E(bus.Invalid, "line %d: %s has a zero byte", line, match[1])
		}
	}
}

// cutValue parses the value at the start of s and returns the remaining text. A value consists of quoted parts, which may span
// lines, followed by the rest of the line. isClosed is false if a quote is left open.
func cutValue(s string) (value, rest string, isClosed bool) {
	var out []byte
	for s != "" && (s[0] == '\'' || s[0] == '"') {
		quote, i := s[0], 1
		for ; i < len(s) && s[i] != quote; i++ {
			if quote == '"' && s[i] == '\\' && i+1 < len(s) && strings.IndexByte("\"\\`$\n", s[i+1]) >= 0 {
				if i++; s[i] == '\n' {
					continue
				}
			}
			out = append(out, s[i])
		}
		if i == len(s) {
			return "", "", false
		}
		s = strings.TrimLeft(s[i+1:], " \t")
	}
	end, i := len(out), 0 // end leaves out trailing blanks
	for ; i < len(s) && s[i] != '\n'; i++ {
		isEscaped := s[i] == '\\' && i+1 < len(s)
		if isEscaped {
			if i++; s[i] == '\n' {
				continue
			}
		}
		if out = append(out, s[i]); isEscaped || s[i] != ' ' && s[i] != '\t' && s[i] != '\r' {
			end = len(out)
		}
	}
	return string(out[:end]), s[i:], true
}
