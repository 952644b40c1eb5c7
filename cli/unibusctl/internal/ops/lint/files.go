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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/internal/wording"
)

// checkFiles reports files in the node's directory that other users can modify, and checks the services' environment
// files.
func (l *linter) checkFiles() {
	// The callback records errors as findings, so the walk doesn't fail.
	_ = filepath.WalkDir(l.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			l.addFinding(diag.Unknown, confPos{file: path}, err.Error(), "run as a user who may read it, such as root")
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

// checkManualEdits warns about generated files that were edited by hand, because the next `config render` would undo
// edits that the node may need. It does nothing if there is already a critical finding, which may concern the same
// edit. It skips unreadable files, which checkFiles reports.
func (l *linter) checkManualEdits() {
	if l.findings.Worst() == diag.Critical {
		return
	}
	for _, name := range nodeconf.TemplateNames() {
		data, err := userfile.ReadFile(l.path(name), userfile.MaxFileSize)
		if edited, _ := nodeconf.Edited(data); err == nil && edited {
			l.addFinding(diag.Warning, confPos{file: l.path(name)}, "was edited after it was rendered, and the next render takes that back",
				"move it to "+nodeconf.LocalConf+" or nodes.env, and render again")
		}
	}
}

// checkEnvFile reports leftover placeholders and nkey seeds in a file of KEY=VALUE lines.
func (l *linter) checkEnvFile(path string) {
	data, err := userfile.ReadFile(path, userfile.MaxFileSize)
	if err != nil {
		l.addFinding(diag.Unknown, confPos{file: path}, err.Error(), "run as a user who may read it, such as root")
		return
	}

	lineNumber := 0
	for line := range strings.Lines(string(userfile.NormalizeText(data))) {
		lineNumber++
		key, value, ok := strings.Cut(strings.TrimSpace(line), "=")
		if !ok || strings.HasPrefix(key, "#") {
			continue
		}

		value = strings.Trim(value, `"'`)
		at := confPos{path, lineNumber}
		switch {
		case inventory.IsPlaceholder(value) || strings.Contains(value, "{{"):
			l.addCritical(at, fmt.Sprintf("%s is still the placeholder %s", key, wording.Quote(value)), "write the real value")
		case isSeed(value):
			l.addCritical(at, key+" holds a secret seed: an environment can be read from outside the process",
				"keep seeds in creds only, and make new ones")
		}
	}
}

// keyNamesByPublicKey maps the public key of each seed file on this node to the key's name. It skips unreadable seeds,
// which checkKeys reports.
func (l *linter) keyNamesByPublicKey() map[string]string {
	names := map[string]string{}
	for _, k := range nodeconf.Keys() {
		if data, err := userfile.ReadFile(l.seedPath(k), userfile.MaxFileSize); err == nil {
			if public, err := k.Public(userfile.NormalizeText(data)); err == nil {
				names[public] = k.Name
			}
		}
	}
	return names
}

func (l *linter) seedPath(k nodeconf.Key) string { return l.path("creds/" + k.File()) }

// checkKeys checks the node's nkey seed files, and that the nats-server configuration lists their public keys. It also
// reports the operator's emergency (break-glass) keys, which must not be on a node.
func (l *linter) checkKeys() {
	for _, k := range nodeconf.Keys() {
		if k.Name == nodeconf.GatewayKey && l.predatesGateway() { // an older configuration has no such key, which checkMappings reports
			continue
		}

		at := confPos{file: l.seedPath(k)}
		effectIfMissing := "a service cannot log in"
		if !k.OnNode {
			effectIfMissing = "" // the file is not required
			if localfile.Exists(at.file) {
				l.addCritical(at, "is a break-glass key, and no service of a node needs it",
					"keep it off the nodes: move it to where config init made it")
			}
		}

		if public, ok := l.checkSeedFile(k, at, effectIfMissing); ok {
			l.checkKeyInConfig(k, at, public)
		}

		// Some keys always have a second file, so that the auth service can accept two keys during a rotation.
		if k.HasAlternateFile() {
			l.checkSeedFile(k, confPos{file: l.path("creds/" + k.NextFile())}, "unibus-authcallout does not start without it")
		}
	}
}

// checkSeedFile validates the seed file at.file of key k, records any findings, and returns the public key. ok is false
// if the file is missing, unreadable or invalid. effectIfMissing describes the consequence of a missing file, or is ""
// if the file is optional.
func (l *linter) checkSeedFile(k nodeconf.Key, at confPos, effectIfMissing string) (public string, ok bool) {
	data, err := userfile.ReadFile(at.file, userfile.MaxFileSize)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if effectIfMissing != "" {
			l.addCritical(at, "is missing: "+effectIfMissing, hintRenderAgain)
		}
		return "", false
	case err != nil:
		l.addFinding(diag.Unknown, at, err.Error(), "run as a user who may read it, such as root")
		return "", false
	}

	if mode, ok := fileMode(at.file); ok && mode&0o077 != 0 {
		l.addCritical(at, fmt.Sprintf("is a secret that others can read (mode %04o)", mode),
			bus.Command("chmod 600 %s, and make a new one if others were on this machine", at.file))
	}
	if public, err = k.Public(userfile.NormalizeText(data)); err != nil {
		l.addCritical(at, err.Error(), "restore it from what config init made; "+hintRenderAgain)
		return "", false
	}
	return public, true
}

// checkKeyInConfig checks that the nats-server configuration lists public, the public key of k, in the setting that
// needs it. at is the position of k's seed file.
func (l *linter) checkKeyInConfig(k nodeconf.Key, at confPos, public string) {
	switch k.Prefix {
	case nkeys.PrefixByteAccount, nkeys.PrefixByteCurve:
		// The issuer and xkey belong in the auth_callout block. checkAuthCallout reports malformed ones.
		v := l.setting(calloutPath + "." + k.Name)
		valid := nkeys.IsValidPublicAccountKey(v.string()) || nkeys.IsValidPublicCurveKey(v.string())
		if valid && v.text != public {
			l.addCritical(v.pos, fmt.Sprintf("auth_callout.%s is not the public key of %s: the server would reject every answer of the auth callout",
				k.Name, at.file), hintRenderAgain)
		}
	default:
		// A user key must be among the configuration's users. Its name ends in its account, as in "membership-ctrl",
		// except for the gateway's key. A name without a suffix matches any account.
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
		l.addCritical(at, fmt.Sprintf("its public key %s is not a user of account %s: the service cannot log in",
			public, account), hintRenderAgain)
	}
}

// checkCertificates checks the certificate paths in the configuration, and the files in the tls directory by the rules
// of `unibusctl pki verify`. The certificates' names are compared with the inventory if it lists this node, or else
// with the configured addresses.
func (l *linter) checkCertificates() {
	l.checkTLSPaths()

	n, isInInventory := l.inventoryNode()
	inventoryPath := ""

	// If the inventory doesn't list this node, n has no name, and VerifyNode takes it from the certificates. Without
	// any inventory, use the configured name.
	switch name := l.setting("server_name").string(); {
	case isInInventory:
		inventoryPath = l.inventory.Path
	case l.inventory == nil:
		n.Name = name
	}
	l.findings = append(l.findings, pki.VerifyNode(pki.Dir(l.path("tls")), n, inventoryPath, l.now).Findings...)

	if !isInInventory {
		l.checkCertsCoverAddresses()
	}
}

// checkCertsCoverAddresses checks that the client and route certificates are valid for the listen and advertise
// addresses in the configuration. It is used when no inventory supplies the node's addresses.
func (l *linter) checkCertsCoverAddresses() {
	for _, listener := range []struct {
		role  pki.LeafRole
		paths []string
	}{
		{pki.ServerLeaf, []string{"listen", "host", "client_advertise"}},
		{pki.RouteLeaf, []string{"cluster.listen", "cluster.host", "cluster.cluster_advertise"}},
	} {
		file := pki.LeafDir(l.path("tls")).Cert(listener.role)
		cert, err := pki.ReadCert(file)
		if err != nil {
			continue // pki.VerifyNode has reported it
		}

		for _, path := range listener.paths {
			v := l.setting(path)
			host := v.string()
			if h, _, err := net.SplitHostPort(host); err == nil {
				host = h
			}
			ip := net.ParseIP(host)
			isEveryAddress := ip != nil && ip.IsUnspecified()
			if v == nil || host == "" || v.kind == confNumber || isEveryAddress { // unset, only a port, or every address
				continue
			}
			if !slices.Contains(pki.Names(cert), pki.CanonicalName(host)) {
				l.addCritical(v.pos, fmt.Sprintf("%s is %s, which %s does not name: TLS to it fails", path,
					host, file), "issue a certificate that names it, or listen on an address it names")
			}
		}
	}
}

// checkTLSPaths checks that each TLS setting names the expected certificate or key file. Manual edits easily mix up the files
// of the client CA and the cluster CA.
func (l *linter) checkTLSPaths() {
	for _, rule := range []struct{ path, want, why string }{ // want is the expected file in the tls directory
		{"tls.cert_file", "server.crt", "clients trust the client CA alone"},
		{"tls.key_file", "server.key", "it belongs to server.crt"},
		{"cluster.tls.cert_file", "route.crt", "the other nodes trust the cluster CA alone"},
		{"cluster.tls.key_file", "route.key", "it belongs to route.crt"},
		{"cluster.tls.ca_file", "cluster-ca.crt", "with another CA, whoever has one of its certificates could join as a node"},
	} {
		v := l.setting(rule.path)
		block := rule.path[:strings.LastIndexByte(rule.path, '.')]

		// A block may have a list of certificates, under either of two names, in place of cert_file and key_file. That
		// isn't supported.
		switch certList := l.setting(block + ".certs"); {
		case certList != nil && !strings.HasSuffix(rule.path, ".ca_file"):
			l.addCritical(certList.pos, block+".certs is set: unibus checks, renews and watches only one certificate on each port",
				"remove the block; a public certificate belongs on a load balancer: unibusctl help load-balancer")
		case !isSet(v):
			l.addCritical(l.settingPos(rule.path),
				rule.path+" is missing: this connection would be without encryption or authentication", hintRenderAgain)
		case !filepath.IsAbs(v.text):
			l.addCritical(v.pos, fmt.Sprintf("%s is %s: relative to wherever the server is started", rule.path, v.text), hintRenderAgain)
		case filepath.Base(v.text) != rule.want || filepath.Base(filepath.Dir(v.text)) != "tls":
			l.addCritical(v.pos, fmt.Sprintf("%s is %s, not tls/%s: %s", rule.path, v.text, rule.want, rule.why), "name tls/"+rule.want)
		}
	}

	if v := l.setting("tls.ca_file"); isSet(v) && filepath.Base(v.text) != "client-ca.crt" {
		l.addCritical(v.pos, fmt.Sprintf("tls.ca_file is %s, not tls/client-ca.crt: clients and routes must never share a CA", v.text),
			"remove it, or name tls/client-ca.crt")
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
	return filepath.Dir(filepath.Dir(v.text)) // the path has the form DIR/tls/server.crt
}
