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
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// The files of a site. The link has one of its own, so that an existing server can include it, and a new token replaces only that.
const (
	MainFile = "site.conf"
	linkFile = "link.conf"
	caFile   = "ca.crt"
)

//go:embed site.conf link.conf
var templates embed.FS

// Site is what the files of one site are made from.
type Site struct {
	Cluster bus.LeafSettings
	Token   bus.LoginTokenCreated
	CA      []byte // in PEM; empty for the CAs of the site's system
	HasMQTT bool
}

// ReadCA returns Site.CA. The admin's own setting, UNIBUS_CA, may be for a load balancer, so it only counts if the cluster
// hasn't sent its CA, as with --direct or an earlier release.
func ReadCA(cluster bus.LeafSettings, setting string) ([]byte, error) {
	if cluster.CA != "" {
		return []byte(cluster.CA), nil
	}
	if setting == "" || setting == bus.SystemCA {
		return nil, nil
	}
	return bus.ReadCA(setting)
}

// IsOnLoopback reports whether the cluster has an address that no other machine can reach.
func (s Site) IsOnLoopback() bool {
	return slices.ContainsFunc(s.Cluster.Addresses, func(address string) bool {
		host, _, _ := net.SplitHostPort(address)
		return inventory.IsLoopback(host)
	})
}

// Write creates dir with the site's files. After an error nothing is left of it.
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
		if err := term.WriteFile(filepath.Join(dir, name), data, 0o600, false); err != nil {
			return errors.Join(err, os.RemoveAll(dir))
		}
	}
	return nil
}

func (s Site) render() (map[string][]byte, error) {
	files := map[string][]byte{".gitignore": []byte("/" + linkFile + "\n/data/\n")} // operators often stand in their cluster directory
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
