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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// NodeSecrets maps file names in the secrets directory to the secrets that a node stores. It never has ops.nk or sys.nk, which
// are not deployed to nodes.
type NodeSecrets map[string][]byte

// NodeSecretFiles returns the names of the files on a node that contain secrets.
func NodeSecretFiles() []string {
	names := []string{SecretsConf}
	for _, k := range Keys() {
		if k.OnNode {
			names = append(names, "creds/"+k.File())
		}
		if k.HasAlternateFile() { // the node has a second seed file for rotations
			names = append(names, "creds/"+k.NextFile())
		}
	}
	return names
}

var routeURLPattern = regexp.MustCompile(`"nats-route://unibus-route:([A-Za-z0-9_-]+)@`)

// ParseNodeSecrets turns the files read from a node, keyed by their names there, into the files of an operator's
// secrets directory. The result is empty if the node has no secrets.
//
// A secrets directory marks a rotation in progress with an extra file, such as route-old.pass next to route.pass. The
// result has such an "old" file for each secret that the node is rotating.
func ParseNodeSecrets(files map[string][]byte) NodeSecrets {
	nodeSecrets := NodeSecrets{}
	for _, k := range Keys() {
		seed, ok := files["creds/"+k.File()]
		if !ok {
			continue
		}
		nodeSecrets[k.File()] = seed

		// A node keeps the second accepted seed in NextFile, at every stage of a rotation. So despite that name, the
		// seed can be the previous one or the coming one, and we record it as "old" either way. Outside a rotation,
		// NextFile just repeats the current seed.
		if alternate := files["creds/"+k.NextFile()]; alternate != nil && !equalTrimmed(alternate, seed) {
			nodeSecrets[pki.GenerationPath(k.File(), "old")] = alternate
		}
	}

	// The route password is part of the route URL in the server's configuration.
	if m := routeURLPattern.FindSubmatch(files[SecretsConf]); m != nil {
		nodeSecrets[routePasswordFile] = append(slices.Clone(m[1]), '\n')

		// ROUTE_PASSWORD is left undefined during a rotation, when the servers don't require a password. The node has
		// no second password, so the "old" file gets the same value, and serves only to mark the rotation.
		if !bytes.Contains(files[SecretsConf], []byte("ROUTE_PASSWORD:")) {
			nodeSecrets[pki.GenerationPath(routePasswordFile, "old")] = nodeSecrets[routePasswordFile]
		}
	}
	return nodeSecrets
}

func equalTrimmed(a, b []byte) bool { return bytes.Equal(bytes.TrimSpace(a), bytes.TrimSpace(b)) }

// NotIn returns the names of the node's secrets that the secrets directory dir does not contain, either as the current value
// or as the next or old value of a rotation.
func (n NodeSecrets) NotIn(dir string) ([]string, error) {
	var names []string
	for _, s := range Secrets() {
		nodeValue, ok := n[s.file]
		if !ok {
			continue
		}

		isKnown := false
		for _, file := range []string{s.file, pki.GenerationPath(s.file, "next"), pki.GenerationPath(s.file, "old")} {
			data, err := userfile.ReadSecret(filepath.Join(dir, file))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			isKnown = isKnown || (err == nil && equalTrimmed(data, nodeValue))
		}

		// Older secrets directories have no file for the gateway's key, which is derived instead.
		if s.Name == GatewayKey && lacksGatewayKey(dir) {
			derived, err := deriveGatewaySeed(dir)
			isKnown = err == nil && equalTrimmed(derived, nodeValue)
		}

		if !isKnown {
			names = append(names, s.Name)
		}
	}
	return names, nil
}

// Recovered reports what NodeSecrets.Recover did with one secret.
type Recovered struct {
	Secret string `json:"secret"`
	State  string `json:"state" doc:"One of taken (from the node), kept and new."`
}

// Recover rebuilds the operator's secrets directory dir from n, the secrets of a running node. results says for each
// secret whether it was "kept" as it is in dir, "taken" from the node, or generated "new". Only the ops and sys keys
// are ever new, because no node has them. A secret in dir that differs from the node's is replaced only if force is
// set.
//
// During a rotation, a secret such as route.pass has a companion file, route-next.pass or route-old.pass. rotating
// lists the secrets that were taken from the node in the middle of a rotation.
func (n NodeSecrets) Recover(dir string, random io.Reader, force bool) (results []Recovered, rotating []string, err error) {
	if err := n.checkComplete(); err != nil {
		return nil, nil, err
	}

	// notInDir names the node's secrets whose values dir doesn't have. If dir has a file for one of them anyway, that
	// file holds a different value, which is a conflict.
	notInDir, err := n.NotIn(dir)
	if err != nil {
		return nil, nil, err
	}
	var conflicting []string
	for _, s := range Secrets() {
		if localfile.Exists(filepath.Join(dir, s.file)) && slices.Contains(notInDir, s.Name) {
			conflicting = append(conflicting, s.file)
		}
	}
	if len(conflicting) > 0 && !force {
		return nil, nil, bus.E(bus.Conflict, "your local secrets don't match the cluster's, so nothing was changed: "+
			"the node does not know %s (your secrets are in %s)", strings.Join(conflicting, ", "), dir).
			WithHint("to replace your local secrets with the ones on the node, add --force")
	}

	if err := makePrivateDir(dir); err != nil {
		return nil, nil, err
	}
	for _, s := range Secrets() {
		result := Recovered{s.Name, "kept"}
		path := filepath.Join(dir, s.file)
		switch nodeValue := n[s.file]; {
		case slices.Contains(notInDir, s.Name):
			result.State = "taken"
			if n[pki.GenerationPath(s.file, "old")] != nil {
				rotating = append(rotating, s.Name)
			}
			err = n.replaceLocal(dir, s.file)
		case !localfile.Exists(path) && nodeValue != nil:
			// Only the gateway key gets here. Older directories have no file for it, and derive it from other keys.
			// Those keys may be replaced in this loop, so save the gateway key in its own file.
			result.State = "taken"
			err = localfile.Replace(path, nodeValue, 0o600)
		case !localfile.Exists(path): // neither dir nor the node has this secret
			result.State = "new"
			err = s.generate(path, random)
		}
		if err != nil {
			return nil, nil, err
		}

		results = append(results, result)
	}
	return results, rotating, Check(dir)
}

// checkComplete returns an error if n lacks a secret that every node should have.
func (n NodeSecrets) checkComplete() error {
	for _, k := range Keys() {
		seed := n[k.File()]
		if seed == nil && k.Name == GatewayKey { // releases before storage format level 8 don't install this key
			continue
		}
		if _, err := k.Public(seed); k.OnNode && err != nil {
			return bus.E(bus.NotFound, "cannot recover the keys: the node has no valid %s", k.File()).WithHint("recover the keys from " +
				"another node with --node")
		}
	}
	if n[routePasswordFile] == nil {
		return bus.E(bus.NotFound, "cannot recover the keys: the node has no route password").WithHint("recover the password from " +
			"another node with --node")
	}
	return nil
}

// replaceLocal overwrites the named secret file in dir with the node's. The local companion files belong to the
// replaced value, so it removes them, and copies the node's "old" file if there is one.
func (n NodeSecrets) replaceLocal(dir, file string) error {
	oldFile := pki.GenerationPath(file, "old")
	for _, companion := range []string{pki.GenerationPath(file, "next"), oldFile} {
		if err := os.Remove(filepath.Join(dir, companion)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot remove an unused secret: %w", err)
		}
	}

	if oldValue := n[oldFile]; oldValue != nil {
		if err := localfile.Replace(filepath.Join(dir, oldFile), oldValue, 0o600); err != nil {
			return err
		}
	}
	return localfile.Replace(filepath.Join(dir, file), n[file], 0o600)
}
