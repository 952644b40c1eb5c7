package lint

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

// checkFiles checks the permissions of the node's directory, and the environment files
// of the services.
func (l *linter) checkFiles() {
	_ = filepath.WalkDir(l.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			l.addFinding(term.Unknown, confPos{file: path}, err.Error(), "run as a user who may read it, such as root")
			return nil
		}
		if mode, ok := fileMode(path); ok && mode&0o022 != 0 && d.Type()&fs.ModeSymlink == 0 {
			l.addCritical(confPos{file: path}, fmt.Sprintf("others can change it (mode %04o), and with it who gets in",
				mode), "chmod go-w "+path)
		}
		if filepath.Ext(path) == ".env" {
			l.checkEnvFile(path)
		}
		return nil
	})
}

// checkManualEdits warns about generated files that were edited by hand, because the next `config render` would undo edits
// that the node may need. It does nothing if there is already a critical finding, which may concern the same edit. checkFiles
// reports unreadable files.
func (l *linter) checkManualEdits() {
	if l.findings.Worst() == term.Critical {
		return
	}
	for _, name := range nodeconf.TemplateNames() {
		data, err := bus.ReadFile(l.path(name), bus.MaxFileSize)
		if edited, _ := nodeconf.Edited(data); err == nil && edited {
			l.addFinding(term.Warning, confPos{file: l.path(name)}, "was edited after it was rendered, and the next render takes that back",
				"move it to "+nodeconf.LocalConf+" or nodes.env, and render again")
		}
	}
}

// checkEnvFile reports leftover placeholders and nkey seeds in a file of KEY=VALUE lines.
func (l *linter) checkEnvFile(path string) {
	data, err := bus.ReadFile(path, bus.MaxFileSize)
	if err != nil {
		l.addFinding(term.Unknown, confPos{file: path}, err.Error(), "run as a user who may read it, such as root")
		return
	}
	n := 0
	for line := range strings.Lines(string(data)) {
		n++
		key, value, ok := strings.Cut(strings.TrimSpace(line), "=")
		if !ok || strings.HasPrefix(key, "#") {
			continue
		}
		value = strings.Trim(value, `"'`)
		at := confPos{path, n}
		switch {
		case inventory.IsPlaceholder(value) || strings.Contains(value, "{{"):
			l.addCritical(at, fmt.Sprintf("%s is still the placeholder %s", key, term.Quote(value)), "write the real value")
		case isSeed(value):
			l.addCritical(at, key+" holds a secret seed: an environment can be read from outside the process",
				"keep seeds in creds only, and make new ones")
		}
	}
}

// seedNames maps the public keys of this node's seeds to their names. It skips unreadable seeds, which checkKeys
// reports.
func (l *linter) seedNames() map[string]string {
	names := map[string]string{}
	for _, k := range nodeconf.Keys() {
		if data, err := bus.ReadFile(l.seedPath(k), bus.MaxFileSize); err == nil {
			if public, err := k.Public(data); err == nil {
				names[public] = k.Name
			}
		}
	}
	return names
}

func (l *linter) seedPath(k nodeconf.Key) string { return l.path("creds/" + k.File()) }

// checkKeys checks each seed file, and that the configuration has its public key.
func (l *linter) checkKeys() {
	for _, k := range nodeconf.Keys() {
		if k.Name == nodeconf.GatewayKey && l.predatesGateway() { // checkMappings warns of it
			continue
		}
		at := confPos{file: l.seedPath(k)}
		missing := "a service cannot log in"
		if !k.OnNode {
			missing = ""
			if term.Exists(at.file) {
				l.addCritical(at, "is a break-glass key, and no service of a node needs it",
					"keep it off the nodes: move it to where config init made it")
			}
		}
		if public, ok := l.checkSeedFile(k, at, missing); ok {
			l.checkKeyInConfig(k, at, public)
		}
		if k.HasAlternateFile() { // while a key is replaced, the auth services accept both generations
			l.checkSeedFile(k, confPos{file: l.path("creds/" + k.NextFile())}, "unibus-authcallout does not start without it")
		}
	}
}

// checkSeedFile validates the seed file of key k, named by at, and returns its public key. missing describes the consequence
// of an absent file, or is "" if the file is optional.
func (l *linter) checkSeedFile(k nodeconf.Key, at confPos, missing string) (public string, ok bool) {
	data, err := bus.ReadFile(at.file, bus.MaxFileSize)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if missing != "" {
			l.addCritical(at, "is missing: "+missing, hintRenderAgain)
		}
		return "", false
	case err != nil:
		l.addFinding(term.Unknown, at, err.Error(), "run as a user who may read it, such as root")
		return "", false
	}
	if mode, ok := fileMode(at.file); ok && mode&0o077 != 0 {
		l.addCritical(at, fmt.Sprintf("is a secret that others can read (mode %04o)", mode),
			bus.Command("chmod 600 %s, and make a new one if others were on this machine", at.file))
	}
	if public, err = k.Public(data); err != nil {
		l.addCritical(at, err.Error(), "restore it from what config init made; "+hintRenderAgain)
		return "", false
	}
	return public, true
}

// checkKeyInConfig checks that the nats-server configuration lists public, the public key of k, in the setting that needs it.
func (l *linter) checkKeyInConfig(k nodeconf.Key, at confPos, public string) {
	switch k.Prefix {
	case nkeys.PrefixByteAccount, nkeys.PrefixByteCurve:
		v := l.setting(calloutPath + "." + k.Name)
		valid := nkeys.IsValidPublicAccountKey(v.string()) || nkeys.IsValidPublicCurveKey(v.string())
		if valid && v.text != public {
			l.addFindingText(term.Critical, v.pos, term.Reworded(
				"auth_callout.%s is not the public key of %s: the server would reject every answer of the auth callout",
				"auth_callout.%s is not the public key of %s: no answer of the callout would be believed",
				k.Name, at.file), hintRenderAgain)
		}
	default:
		_, account, _ := strings.Cut(k.Name, "-")
		account = strings.ToUpper(account)
		if k.Name == nodeconf.GatewayKey {
			account = "BUS"
		}
		for _, u := range l.staticUsers() {
			if u.nkey == public && (account == "" || u.account == account) {
				return
			}
		}
		l.addFindingText(term.Critical, at, term.Reworded(
			"its public key %s is not a user of account %s: the service cannot log in",
			"its public key %s is no user of account %s: the service cannot log in",
			public, account), hintRenderAgain)
	}
}

// checkCertificates checks the certificate files that the configuration names. It also
// checks the tls directory, by the rules of `unibusctl pki verify`.
func (l *linter) checkCertificates() {
	l.checkTLSPaths()
	n, known := l.inventoryNode()
	inventory := ""
	switch name := l.setting("server_name").string(); {
	case known:
		inventory = l.inventory.Path
	case l.inventory == nil:
		n.Name = name
	}
	l.findings = append(l.findings, pki.VerifyNode(pki.Dir(l.path("tls")), n, inventory, l.now).Findings...)
	if !known {
		l.checkCertificateNames()
	}
}

// checkCertificateNames checks that the certificates name the addresses of the
// configuration. It is used if there is no inventory with the addresses.
func (l *linter) checkCertificateNames() {
	for _, c := range []struct {
		role  pki.LeafRole
		paths []string
	}{
		{pki.ServerLeaf, []string{"listen", "host|net", "client_advertise"}},
		{pki.RouteLeaf, []string{"cluster.listen", "cluster.host|net", "cluster.cluster_advertise|advertise"}},
	} {
		file := pki.LeafDir(l.path("tls")).Cert(c.role)
		cert, err := pki.ReadCert(file)
		if err != nil {
			continue // pki.VerifyNode has reported it
		}
		for _, path := range c.paths {
			v := l.setting(path)
			host := v.string()
			if h, _, err := net.SplitHostPort(host); err == nil {
				host = h
			}
			ip := net.ParseIP(host)
			isEveryAddress := ip != nil && ip.IsUnspecified()
			if v == nil || host == "" || v.kind == confNumber || isEveryAddress {
				continue
			}
			if !slices.Contains(pki.Names(cert), pki.CanonicalName(host)) {
				l.addCritical(v.pos, fmt.Sprintf("%s is %s, which %s does not name: TLS to it fails", canonicalPath(path),
					host, file), "issue a certificate that names it, or listen on an address it names")
			}
		}
	}
}

// checkTLSPaths checks that each TLS setting names the expected certificate or key file. Manual edits easily mix up the files
// of the client CA and the cluster CA.
func (l *linter) checkTLSPaths() {
	for _, r := range []struct{ path, want, why string }{ // want: the file of the tls directory that the setting must name
		{"tls.cert_file", "server.crt", "clients trust the client CA alone"},
		{"tls.key_file", "server.key", "it belongs to server.crt"},
		{"cluster.tls.cert_file", "route.crt", "the other nodes trust the cluster CA alone"},
		{"cluster.tls.key_file", "route.key", "it belongs to route.crt"},
		{"cluster.tls.ca_file", "cluster-ca.crt", "with another CA, whoever has one of its certificates could join as a node"},
	} {
		v := l.setting(r.path)
		block := r.path[:strings.LastIndexByte(r.path, '.')]
		switch list := l.setting(block + ".certs|certificates"); {
		case list != nil && !strings.HasSuffix(r.path, ".ca_file"):
			l.addCritical(list.pos, block+".certs is set: unibus checks, renews and watches only one certificate on each port",
				"remove the block; a public certificate belongs on a load balancer: unibusctl help load-balancer")
		case !isSet(v):
			l.addCritical(l.settingPos(r.path),
				r.path+" is missing: this connection would be without encryption or authentication", hintRenderAgain)
		case !filepath.IsAbs(v.text):
			l.addCritical(v.pos, fmt.Sprintf("%s is %s: relative to wherever the server is started", r.path, v.text), hintRenderAgain)
		case filepath.Base(v.text) != r.want || filepath.Base(filepath.Dir(v.text)) != "tls":
			l.addCritical(v.pos, fmt.Sprintf("%s is %s, not tls/%s: %s", r.path, v.text, r.want, r.why), "name tls/"+r.want)
		}
	}
	if v := l.setting("tls.ca_file"); isSet(v) && filepath.Base(v.text) != "client-ca.crt" {
		l.addCritical(v.pos, fmt.Sprintf("tls.ca_file is %s, not tls/client-ca.crt: clients and routes must never share a CA", v.text), "remove it, or name tls/client-ca.crt")
	}
}

// configuredEtcDir returns the node's configuration directory as implied by the certificate path in the configuration. It
// differs from l.dir if the configuration was generated for another location (config render --etc).
func (l *linter) configuredEtcDir() string {
	if l.conf == nil {
		return ""
	}
	v := l.setting("tls.cert_file")
	if !isSet(v) || !filepath.IsAbs(v.text) {
		return ""
	}
	return filepath.Dir(filepath.Dir(v.text))
}
