package nodeconf

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

// NodeSecrets maps file names in the secrets directory to the secrets that a node stores. It never has ops.nk or sys.nk, which
// are not deployed to nodes.
type NodeSecrets map[string][]byte

// NodeSecretFiles returns the names of the files on a node that contain secrets.
func NodeSecretFiles() []string {
	out := []string{SecretsConf}
	for _, k := range Keys() {
		if k.OnNode {
			out = append(out, "creds/"+k.File())
		}
		if k.HasAlternateFile() {
			out = append(out, "creds/"+k.NextFile())
		}
	}
	return out
}

var routeURLPattern = regexp.MustCompile(`"nats-route://unibus-route:([A-Za-z0-9_-]+)@`)

// ParseNodeSecrets extracts the secrets from files read from a node, keyed by file name. The result is empty if the node has
// none.
func ParseNodeSecrets(files map[string][]byte) NodeSecrets {
	out := NodeSecrets{}
	for _, k := range Keys() {
		seed, ok := files["creds/"+k.File()]
		if !ok {
			continue
		}
		out[k.File()] = seed
		if other := files["creds/"+k.NextFile()]; other != nil && !equalTrimmed(other, seed) {
			out[pki.GenerationPath(k.File(), "old")] = other
		}
	}
	if m := routeURLPattern.FindSubmatch(files[SecretsConf]); m != nil {
		out[routePasswordFile] = append(slices.Clone(m[1]), '\n')
		if !bytes.Contains(files[SecretsConf], []byte("ROUTE_PASSWORD:")) { // a rotation is in progress
			out[pki.GenerationPath(routePasswordFile, "old")] = out[routePasswordFile]
		}
	}
	return out
}

func equalTrimmed(a, b []byte) bool { return bytes.Equal(bytes.TrimSpace(a), bytes.TrimSpace(b)) }

// Unknown returns the names of the node's secrets that the secrets directory dir does not contain, either as the current value
// or as the next or old value of a rotation.
func (n NodeSecrets) Unknown(dir string) ([]string, error) {
	var out []string
	for _, s := range Secrets() {
		nodeValue, ok := n[s.file]
		if !ok {
			continue
		}
		knows := false
		for _, file := range []string{s.file, pki.GenerationPath(s.file, "next"), pki.GenerationPath(s.file, "old")} {
			data, err := bus.ReadSecret(filepath.Join(dir, file))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			knows = knows || (err == nil && equalTrimmed(data, nodeValue))
		}
		if s.Name == GatewayKey && lacksGatewayKey(dir) {
			derived, err := deriveGatewaySeed(dir)
			knows = err == nil && equalTrimmed(derived, nodeValue)
		}
		if !knows {
			out = append(out, s.Name)
		}
	}
	return out, nil
}

// Recovered reports what NodeSecrets.Recover did with one secret.
type Recovered struct {
	Secret string `json:"secret"`
	State  string `json:"state"` // kept, taken (from the node), or new
}

// Recover fills in the secrets directory dir from a running node's secrets. It generates new ops and sys keys if they are
// missing, because no node has them. A secret in dir that the node does not know is replaced only if force is set. rotating
// lists the secrets whose rotation was in progress.
func (n NodeSecrets) Recover(dir string, random io.Reader, force bool) (out []Recovered, rotating []string, err error) {
	for _, k := range Keys() {
		seed := n[k.File()]
		if seed == nil && k.Name == GatewayKey { // the node has the files of a release before level 8
			continue
		}
		if _, err := k.Public(seed); k.OnNode && err != nil {
			return nil, nil, bus.E(bus.NotFound, "cannot recover the keys: the node has no valid %s", k.File()).WithHint("recover the keys from " +
				"another node with --node")
		}
	}
	if n[routePasswordFile] == nil {
		return nil, nil, bus.E(bus.NotFound, "cannot recover the keys: the node has no route password").WithHint("recover the password from " +
			"another node with --node")
	}
	unknown, err := n.Unknown(dir)
	if err != nil {
		return nil, nil, err
	}
	var wrong []string
	for _, s := range Secrets() {
		if term.Exists(filepath.Join(dir, s.file)) && slices.Contains(unknown, s.Name) {
			wrong = append(wrong, s.file)
		}
	}
	if len(wrong) > 0 && !force {
		return nil, nil, bus.E(bus.Conflict, "your local secrets don't match the cluster's, so nothing was changed: "+
			"the node does not know %s (your secrets are in %s)", strings.Join(wrong, ", "), dir).
			WithHint("to replace your local secrets with the ones on the node, add --force")
	}
	if err := makePrivateDir(dir); err != nil {
		return nil, nil, err
	}
	for _, s := range Secrets() {
		r := Recovered{s.Name, "kept"}
		path := filepath.Join(dir, s.file)
		old := pki.GenerationPath(s.file, "old")
		switch nodeValue := n[s.file]; {
		case slices.Contains(unknown, s.Name):
			r.State = "taken"
			for _, file := range []string{pki.GenerationPath(s.file, "next"), old} {
				if err := os.Remove(filepath.Join(dir, file)); err != nil && !errors.Is(err, fs.ErrNotExist) {
					return nil, nil, fmt.Errorf("cannot remove an unused secret: %w", err)
				}
			}
			if other := n[old]; other != nil {
				rotating = append(rotating, s.Name)
				err = term.WriteFile(filepath.Join(dir, old), other, 0o600, true)
			}
			if err == nil {
				err = term.WriteFile(path, nodeValue, 0o600, true)
			}
		case !term.Exists(path) && nodeValue != nil: // it was derived, from keys that may be replaced below
			r.State = "taken"
			err = term.WriteFile(path, nodeValue, 0o600, true)
		case !term.Exists(path):
			r.State = "new"
			err = s.generate(path, random)
		}
		if err != nil {
			return nil, nil, err
		}
		out = append(out, r)
	}
	return out, rotating, Check(dir)
}
