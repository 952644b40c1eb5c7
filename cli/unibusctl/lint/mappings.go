package lint

import (
	"fmt"
	"regexp"
	"slices"

	"unibus.internal/cli/unibusctl/nodeconf"
	"unibus.internal/cli/unibusctl/term"
)

// mappingFunctionPattern matches a function in the destination of a mapping, which is no placeholder.
var mappingFunctionPattern = regexp.MustCompile(`\{\{[A-Za-z]+\([^(){}]*\)\}\}`)

const mappingsPath = "accounts.BUS.mappings|maps"

// predatesGateway reports whether a release before level 8 has rendered the configuration. It works until the level is
// raised.
func (l *linter) predatesGateway() bool {
	return l.setting("accounts.BUS") != nil && l.setting(mappingsPath) == nil &&
		!term.Exists(l.seedPath(nodeconf.Key{Name: nodeconf.GatewayKey}))
}

// checkMappings checks that account BUS has exactly the mappings that the gateway needs. The server checks permissions
// after it has mapped a subject, so any other mapping changes what a permission means.
func (l *linter) checkMappings() {
	if l.predatesGateway() {
		l.addFinding(term.Warning, l.settingPos(mappingsPath),
			"an earlier release has rendered this configuration: it lacks the gateway's key and mappings, which level 8 needs",
			hintRenderAgain)
		return
	}
	name := l.setting("server_name")
	if l.setting("accounts.BUS") == nil || !isSet(name) || l.hasCriticalAt(name.pos) {
		return // other rules report that
	}
	if _, known := l.inventoryNode(); l.inventory != nil && !known {
		return // checkNetwork reports the wrong name
	}
	missing := nodeconf.Mappings(name.text)
	var fields []confField
	if v := l.setting(mappingsPath); v != nil {
		fields = v.fields
	}
	for _, f := range fields {
		i := slices.IndexFunc(missing, func(m nodeconf.Mapping) bool { return m.From == f.key })
		if i < 0 {
			l.addCritical(f.value.pos, fmt.Sprintf("account BUS maps %s: permissions would be checked on another subject than a user sends",
				term.Quote(f.key)), "remove it")
			continue
		}
		if want := missing[i].To; f.value.string() != want {
			l.addCritical(f.value.pos, fmt.Sprintf("account BUS does not map %s to %s: this node's gateway would not get these messages",
				f.key, want), hintRenderAgain)
		}
		missing = slices.Delete(missing, i, i+1)
	}
	if len(missing) > 0 {
		l.addCritical(l.settingPos(mappingsPath),
			fmt.Sprintf("account BUS has no mapping of %s: JetStream and requests would not work for users", missing[0].From),
			hintRenderAgain)
	}
}
