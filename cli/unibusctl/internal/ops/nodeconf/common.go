package nodeconf

import (
	"bytes"
	"slices"
	"strings"
	"unicode"

	"unibus.internal/bus/wire/userfile"
)

// CommonText recovers the operator's shared nats-server settings (the text of CommonFile) from a node's CommonConf, by
// removing the generated header and introduction.
func CommonText(commonConf []byte) string {
	if rest, isGenerated := bytes.CutPrefix(commonConf, []byte(headerLine+headerChecksumPrefix)); isGenerated {
		_, commonConf, _ = bytes.Cut(rest, []byte("\n"))
	}
	introduction := bytes.TrimSpace(renderTemplate(CommonConf, nodeConfig{}))
	return strings.TrimSpace(string(bytes.TrimPrefix(commonConf, introduction)))
}

// CommonFileLine converts a line number in a node's CommonConf to the line of the operator's file at path. It returns 0
// for the generated lines at the top.
func CommonFileLine(path string, line int) int {
	const headerLines = 2
	introductionLines := bytes.Count(bytes.TrimSpace(renderTemplate(CommonConf, nodeConfig{})), []byte("\n")) + 1
	if line <= headerLines+introductionLines {
		return 0
	}

	// Blank lines at the start of the file aren't copied.
	text, _ := userfile.ReadText(path) // the file is optional
	blank := text[:len(text)-len(bytes.TrimLeftFunc(text, unicode.IsSpace))]
	return line - headerLines - introductionLines + bytes.Count(blank, []byte("\n"))
}

// IsGenerated reports whether the named file of a node has only generated settings, and none of the operator's.
func IsGenerated(name string) bool {
	return name != CommonConf && name != LocalConf && slices.Contains(TemplateNames(), name)
}
