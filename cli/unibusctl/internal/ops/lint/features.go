package lint

import (
	"path/filepath"
	"strings"

	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	featuresBlock = "feature_flags"
	ackFormatPin  = sys.AckFormatFlag + ": false"
	sourcesFlag   = "js_snapshot_sources"
)

// CheckFeatures returns only the findings about the feature flags in a node's directory. It returns none if the configuration
// cannot be read, which the server reports itself.
func CheckFeatures(dir string) term.Findings {
	l := &linter{dir: filepath.Clean(dir)}
	if !l.loadConfig() {
		return nil
	}
	l.checkFeatures()
	return l.findings
}

func (l *linter) checkFeatures() {
	block := l.setting(featuresBlock)
	l.checkAckFormat(block)
	isOperators := block != nil && block.pos.file != l.path(mainConf) // the generated block of an earlier release lacks the flag
	if isOperators && !block.lookup(sourcesFlag).isTrue() {
		l.addFinding(term.Warning, block.pos,
			"this "+featuresBlock+" block turns "+sourcesFlag+" off, so a stream with sources can get finished jobs again",
			"add "+sourcesFlag+": true")
	}
}

// checkAckFormat checks the format of ack subjects. A configuration without the block of feature flags comes from an earlier
// release, and works as long as the server's default format stays the same.
func (l *linter) checkAckFormat(block *confValue) {
	switch flag := block.lookup(sys.AckFormatFlag); {
	case flag.isTrue():
		l.addCritical(flag.pos, sys.AckFormatFlag+" is on: no job could be acknowledged, and the node would not serve", ackFormatPin)
	case block != nil && flag == nil:
		l.addFinding(term.Warning, block.pos,
			"this "+featuresBlock+" block leaves the format of ack subjects to the server, and a later one may change it",
			"add "+ackFormatPin)
	}
}

// isFeatures reports whether the replaced block has the feature flags. An operator can add a flag only by replacing the
// generated block, and checkFeatures checks the result.
func (r replacedBlock) isFeatures(mainFile string) bool {
	return strings.EqualFold(r.name, featuresBlock) && r.oldPos.file == mainFile
}
