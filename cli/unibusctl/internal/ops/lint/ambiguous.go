package lint

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// This file finds values that the text of the configuration does not determine, because they depend on chance or on the
// environment.

const hintRemoveAddress = "remove it; the addresses and ports come from nodes.env"

// rivalKeys are two keys of one block that give the same option different values. nats-server applies them in random
// order at each load, so the nodes disagree, and a reload fails whenever the option can't be reloaded.
type rivalKeys struct{ earlier, later confField }

// rivals returns all rival keys in the configuration.
func (l *linter) rivals() (all []rivalKeys) {
	l.conf.root.walk("", func(_ string, block *confValue) {
		previous := map[string]confField{} // the latest field with each name
		for _, later := range block.fields {
			if earlier, ok := previous[later.name]; ok && !earlier.value.equals(later.value) {
				all = append(all, rivalKeys{earlier, later})
			}
			for _, name := range []string{"listen", "host", "port", "http", "http_port"} {
				if earlier, ok := previous[name]; ok && (contradictsAddress(earlier, later) || contradictsAddress(later, earlier)) {
					all = append(all, rivalKeys{earlier, later})
				}
			}
			if !l.isGeneratedVariable(later) { // it mustn't hide an earlier setting
				previous[later.name] = later
			}
		}
	})
	return all
}

// isGeneratedVariable reports whether f is one of unibus's variables, such as ROUTES, rather than a setting.
func (l *linter) isGeneratedVariable(f confField) bool {
	file := f.value.pos.file
	return f.key == strings.ToUpper(f.key) && (file == l.path(nodeconf.NodeConf) || file == l.path(nodeconf.SecretsConf))
}

// equals reports whether v and other mean the same, like 1MB and 1048576.
func (v *confValue) equals(other *confValue) bool {
	switch {
	case v.kind != other.kind:
		return false
	case v.kind == confNumber:
		return v.num == other.num
	case v.kind == confBool:
		return v.boolValue == other.boolValue
	}
	return v.canonical() == other.canonical()
}

// contradictsAddress reports whether address is a listener's host:port, and part sets its host or port to something else.
func contradictsAddress(address, part confField) bool {
	switch address.name + " " + part.name {
	case "listen port", "http http_port":
		return strconv.Itoa(portOf(address.value.text)) != part.value.text
	case "listen host":
		host, _, _ := net.SplitHostPort(address.value.text) // a bare port sets the host to ""
		return host != part.value.text
	}
	return false
}

// checkRivalKeys reports the later of two keys that set the same option, unless its line is already rejected.
func (l *linter) checkRivalKeys() {
	for _, r := range l.rivals() {
		at := r.later.value.pos
		if l.hasCriticalAt(at) {
			continue
		}

		fix := fmt.Sprintf("write %s instead of %s", r.earlier.key, r.later.key)
		switch {
		case r.earlier.name != r.later.name:
			fix = hintRemoveAddress
		case r.later.name == "jetstream" && l.encryptionKey() != nil: // the server can't read its store without the key
			fix = "put your JetStream settings, including the encryption key, in one block, and spell its name jetstream"
		case r.earlier.value.pos.file == at.file:
			fix = "remove one of them"
		case r.later.value.kind == confMap && r.later.name != featuresBlock:
			fix = "remove the block"
		}

		otherFile := filepath.Base(r.earlier.value.pos.file)
		if r.earlier.value.pos.file == l.path(nodeconf.CommonConf) {
			otherFile = nodeconf.CommonFile
		}
		l.addCritical(at, fmt.Sprintf("%s sets the same as %s in %s: the server would pick one at random at each start and reload",
			r.later.key, r.earlier.key, otherFile), fix)
	}
}

// settledSetting returns the name of a setting that has rival keys in the running configuration but not in this one, and
// that a reload can't change. It returns "" if there is none.
func (l *linter) settledSetting(running *linter) string {
	reloadable := []string{"max_connections", "max_payload", "max_control_line", "write_deadline", "ping_interval", "ping_max"}
	remaining := l.rivals()

	for _, r := range running.rivals() {
		name := r.later.name
		isRemaining := slices.ContainsFunc(remaining, func(other rivalKeys) bool { return other.later.name == name })
		if !isRemaining && !slices.Contains(reloadable, name) {
			return name
		}
	}
	return ""
}

// checkEnvironmentVariables reports variables that only the environment of this process defines. The check and
// nats-server -t see them, but a server is started with another environment.
func (l *linter) checkEnvironmentVariables() {
	for _, ref := range l.conf.environmentRefs {
		if !l.hasCriticalAt(ref.pos) {
			l.addCritical(ref.pos, "$"+ref.key+" comes from your shell's environment, which the server does not see: it would not start",
				"write the value itself, or set "+ref.key+" earlier in the same file")
		}
	}
}
