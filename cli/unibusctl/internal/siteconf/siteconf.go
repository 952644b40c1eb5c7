// Package siteconf generates the configuration for a nats-server at a remote site that connects to the cluster as a
// leaf node.
package siteconf

import (
	"bytes"
	"embed"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"text/template"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// The files of a site. The leaf node link has its own file, so that an existing server can include it, and a new token
// replaces only that file.
const (
	MainFile = "site.conf"
	linkFile = "link.conf"
	caFile   = "ca.crt"
)

//go:embed site.conf link.conf
var templates embed.FS

// Site holds the data from which a site's files are generated.
type Site struct {
	Cluster bus.LeafSettings
	Token   bus.LoginTokenCreated
	CA      []byte // in PEM; empty to use the site's system CAs
	HasMQTT bool
}

// ReadCA returns the CA certificate that a site should trust, or nil for the system's CAs. It prefers the CA that the
// cluster sent. The admin's own setting (UNIBUS_CA) may be for a load balancer, so it is used only if the cluster sent
// none, as with --direct.
func ReadCA(cluster bus.LeafSettings, setting string) ([]byte, error) {
	if cluster.CA != "" {
		return []byte(cluster.CA), nil
	}
	if setting == "" || setting == protocol.SystemCA {
		return nil, nil
	}
	return userfile.ReadCA(setting)
}

// IsOnLoopback reports whether any of the cluster's addresses is a loopback address, which other hosts can't reach.
func (s Site) IsOnLoopback() bool {
	return slices.ContainsFunc(s.Cluster.Addresses, func(address string) bool {
		host, _, _ := net.SplitHostPort(address)
		return inventory.IsLoopback(host)
	})
}

// Write creates dir, which must not exist yet, and writes the site's configuration files into it. If writing fails, it
// removes dir again.
func (s Site) Write(dir string) error {
	files, err := s.render()
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Dir(filepath.Clean(dir)), 0o700); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}

	for name, data := range files {
		if err := localfile.Create(filepath.Join(dir, name), data, 0o600); err != nil {
			return errors.Join(err, os.RemoveAll(dir))
		}
	}
	return nil
}

// render returns the contents of the site's files, by name.
func (s Site) render() (map[string][]byte, error) {
	// Operators often run this in their cluster directory, which may be in Git. Ignore the file with the token, and the
	// site's data.
	files := map[string][]byte{".gitignore": []byte("/" + linkFile + "\n/data/\n")}
	if len(s.CA) > 0 {
		files[caFile] = s.CA
	}

	for _, name := range []string{MainFile, linkFile} {
		var text bytes.Buffer
		if err := template.Must(template.ParseFS(templates, name)).Execute(&text, s); err != nil {
			return nil, err
		}
		files[name] = text.Bytes()
	}
	return files, nil
}
