package pager

import (
	"regexp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

// maxEnvFileLines limits a file of settings, each line of which can cause a warning.
const maxEnvFileLines = 10_000

var assignmentPattern = regexp.MustCompile(`^(?:export[ \t]+)?([A-Za-z_][A-Za-z0-9_]*)[ \t]*=[ \t]*`)

// Assignment is one NAME=VALUE of an EnvFile.
type Assignment struct {
	Name, Value string
	Line        int
	// BeforeComment is the value as a shell reads it, if a shell would take the end of the line for a
	// comment. systemd keeps that text in the value.
	BeforeComment *string
}

// EnvFile is a parsed file of settings.
type EnvFile struct {
	Assignments []Assignment
	Ignored     []int // numbers of the lines that are neither assignments nor comments
}

// ParseEnvFile parses NAME=VALUE lines using the quoting rules of systemd's EnvironmentFile, without expanding variables.
// Unlike systemd, it accepts a byte order mark, UTF-16 and an "export" prefix. Errors never quote the file, because it contains
// secrets.
func ParseEnvFile(data []byte) (file EnvFile, err error) {
	text := string(userfile.NormalizeText(data))
	if strings.Count(text, "\n") > maxEnvFileLines {
		return file, bus.E(bus.Invalid, "the file has more than the limit of %d lines", maxEnvFileLines)
	}

	lineNumber := 1
	uncounted := text // lineNumber has counted the line breaks before this
	for rest := text; ; {
		// A byte order mark can also appear in the middle of concatenated files.
		rest = strings.TrimLeft(rest, " \t\r\n\uFEFF")
		if rest == "" {
			return file, nil
		}

		lineNumber += strings.Count(uncounted[:len(uncounted)-len(rest)], "\n")
		uncounted = rest

		match := assignmentPattern.FindStringSubmatch(rest)
		if match == nil {
			if rest[0] != '#' && rest[0] != ';' { // lines that start with # or ; are comments
				file.Ignored = append(file.Ignored, lineNumber)
			}
			_, rest, _ = strings.Cut(rest, "\n")
			continue
		}

		assignment := Assignment{Name: match[1], Line: lineNumber}

		// Also record how a shell would read the value if the line ends in a # comment, which systemd keeps as part of
		// the value.
		assignment.BeforeComment = valueBeforeComment(rest[strings.IndexByte(rest, '=')+1:])
		var isClosed bool
		assignment.Value, rest, isClosed = cutValue(rest[len(match[0]):])
		if !isClosed {
			return EnvFile{}, bus.E(bus.Invalid, "line %d: the value of %s is missing its closing quote", lineNumber, assignment.Name)
		}
		if strings.ContainsRune(assignment.Value, 0) {
			return EnvFile{}, bus.E(bus.Invalid, "line %d: %s contains a NUL byte", lineNumber, assignment.Name)
		}

		file.Assignments = append(file.Assignments, assignment)
	}
}

// commentedValuePattern matches a value that is quoted or has no quotes, and the beginning of a comment after it.
var commentedValuePattern = regexp.MustCompile(`^(?:[ \t]*('[^']*'|"(?:[^"\\]|\\.)*"|[^'"\n\\]*?))[ \t]+#`)

// valueBeforeComment returns the value at the start of s if a comment follows it, and otherwise nil.
func valueBeforeComment(s string) *string {
	match := commentedValuePattern.FindStringSubmatch(s)
	if match == nil {
		return nil
	}
	value, _, _ := cutValue(match[1])
	return &value
}

// cutValue parses the value at the start of s and returns the remaining text. A value consists of quoted parts, which may span
// lines, followed by the rest of the line. isClosed is false if a quote is left open.
func cutValue(s string) (value, rest string, isClosed bool) {
	var quoted strings.Builder
	for strings.HasPrefix(s, `'`) || strings.HasPrefix(s, `"`) {
		part, after, ok := cutQuoted(s)
		if !ok {
			return "", "", false
		}
		quoted.WriteString(part)
		s = strings.TrimLeft(after, " \t")
	}

	part, rest := cutUnquoted(s)
	return quoted.String() + part, rest, true
}

// cutQuoted parses the quoted part at the start of s. A backslash escapes only within double quotes, and only the characters
// that are special to a shell there.
func cutQuoted(s string) (part, rest string, isClosed bool) {
	quote := s[0]
	var out []byte
	for i := 1; i < len(s); i++ {
		if s[i] == quote {
			return string(out), s[i+1:], true
		}
		isEscape := quote == '"' && s[i] == '\\' && i+1 < len(s) && strings.IndexByte("\"\\`$\n", s[i+1]) >= 0
		if isEscape {
			i++
		}

		// An escaped newline continues the line, and is dropped.
		if isContinuation := isEscape && s[i] == '\n'; !isContinuation {
			out = append(out, s[i])
		}
	}
	return "", "", false
}

// cutUnquoted parses the unquoted text up to the end of the line, and drops its trailing blanks. A backslash escapes
// any character, and a backslash at the end of the line continues it on the next.
func cutUnquoted(s string) (part, rest string) {
	var out []byte
	end := 0 // the length of out without trailing blanks
	i := 0
	for ; i < len(s) && s[i] != '\n'; i++ {
		isEscape := s[i] == '\\' && i+1 < len(s)
		if isEscape {
			i++
		}
		if s[i] == '\n' {
			continue // an escaped newline is dropped
		}

		out = append(out, s[i])
		if isBlank := s[i] == ' ' || s[i] == '\t' || s[i] == '\r'; isEscape || !isBlank {
			end = len(out)
		}
	}
	return string(out[:end]), s[i:]
}
