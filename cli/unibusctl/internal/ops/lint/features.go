package lint

import (
	"strings"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/natsd/sys"
)

const (
	featuresBlock = "feature_flags"
	ackFormatPin  = sys.AckFormatFlag + ": false"
	sourcesFlag   = "js_snapshot_sources"
)

// checkFeatures checks nats-server's feature_flags block. It must pin the format of ack subjects. A block written by
// the operator replaces the generated one, so it must also keep sourcesFlag (js_snapshot_sources) on.
func (l *linter) checkFeatures() {
	block := l.setting(featuresBlock)
	l.checkAckFormat(block)

	// The generated block is exempt, because earlier releases generated it without this flag.
	isOperatorBlock := block != nil && block.pos.file != l.path(mainConf)
	if isOperatorBlock && !block.lookup(sourcesFlag).isTrue() {
		l.addFinding(diag.Warning, block.pos,
			"this "+featuresBlock+" block turns "+sourcesFlag+" off, so a stream with sources can get finished jobs again",
			"add "+sourcesFlag+": true")
	}
}

// checkAckFormat checks that block, the feature_flags block, keeps the server on the ack subject format that unibus
// needs. A nil block is accepted: it comes from an earlier release, and works as long as the server's default format
// stays the same.
func (l *linter) checkAckFormat(block *confValue) {
	switch flag := block.lookup(sys.AckFormatFlag); {
	case flag.isTrue():
		l.addCritical(flag.pos, sys.AckFormatFlag+" is on: no job could be acknowledged, and the node would not serve", ackFormatPin)
	case block != nil && flag == nil:
		l.addFinding(diag.Warning, block.pos,
			"this "+featuresBlock+" block leaves the format of ack subjects to the server, and a later one may change it",
			"add "+ackFormatPin)
	}
}

// isGeneratedFeatureFlags reports whether the replaced block is the generated feature_flags block. Replacing that block
// is the only way for an operator to add a flag, and checkFeatures checks the result.
func (r replacedBlock) isGeneratedFeatureFlags(mainFile string) bool {
	return strings.EqualFold(r.name, featuresBlock) && r.oldPos.file == mainFile
}
