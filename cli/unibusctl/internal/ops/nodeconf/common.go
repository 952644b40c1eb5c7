package nodeconf

import (
	"bytes"
	"strings"
)

// CommonText returns the text of CommonFile from which a node's CommonConf was rendered.
func CommonText(commonConf []byte) string {
	if rest, isGenerated := bytes.CutPrefix(commonConf, []byte(headerLine+headerChecksumPrefix)); isGenerated {
		_, commonConf, _ = bytes.Cut(rest, []byte("\n"))
	}
	introduction := bytes.TrimSpace(renderTemplate(CommonConf, nodeConfig{}))
	return strings.TrimSpace(string(bytes.TrimPrefix(commonConf, introduction)))
}
