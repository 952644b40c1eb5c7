package nodeconf

import (
	"bytes"
	"strings"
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
