package main

import (
	"archive/tar"
	"bytes"
	"encoding/pem"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

const (
	userID = 65532 // the usual user of images without a distribution
	home   = "data"
)

const rootsNotice = `/etc/ssl/certs/ca-certificates.crt contains the root certificates of Mozilla's NSS, as published in the Go module
golang.org/x/crypto/x509roots/fallback. Mozilla provides them under the Mozilla Public License 2.0: https://mozilla.org/MPL/2.0/
`

// file is an entry of the image's layer. The name of a directory ends with a slash.
type file struct {
	name  string
	mode  int64
	owner int
	data  []byte
}

// listFiles returns all that is in the image, in a fixed order. The programs are where the package puts them.
func (r release) listFiles(bin string) ([]file, error) {
	passwd := fmt.Appendf(nil, "root:x:0:0::/:/sbin/nologin\nunibus:x:%[1]d:%[1]d::/%s:/sbin/nologin\n", userID, home)
	files := []file{
		{name: home + "/", mode: 0o700, owner: userID}, // a new volume takes over this owner
		{name: "tmp/", mode: 0o1777},
		{name: "etc/passwd", mode: 0o644, data: passwd},
		{name: "etc/group", mode: 0o644, data: fmt.Appendf(nil, "root:x:0:\nunibus:x:%d:\n", userID)},
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, data: encodeRoots()},
		{name: "usr/share/doc/ca-certificates/copyright", mode: 0o644, data: []byte(rootsNotice)},
		{name: "usr/share/doc/unibus/copyright", mode: 0o644, data: r.notices},
	}
	programs := []string{"usr/bin/unibusctl", "usr/sbin/unibus-membership", "usr/sbin/unibus-authcallout", "usr/lib/unibus/nats-server"}
	for _, name := range programs {
		data, err := os.ReadFile(filepath.Join(bin, path.Base(name)))
		if err != nil {
			return nil, fmt.Errorf("read a program: %w", err)
		}
		files = append(files, file{name: name, mode: 0o755, data: data})
	}
	return files, nil
}

// encodeRoots returns the public CAs as PEM. They come from a module that go.sum pins, because those
// of the machine would make each build different.
func encodeRoots() (text []byte) {
	for root := range bundle.Roots() {
		if root.Constraint == nil { // PEM cannot say that a CA is distrusted from a date on
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return text
}

// packFiles returns a tar archive of the files and the directories above them.
func packFiles(files []file, modified time.Time) ([]byte, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, f := range addParents(files) {
		header := &tar.Header{
			Typeflag: tar.TypeReg, Name: f.name, Size: int64(len(f.data)),
			Mode: f.mode, Uid: f.owner, Gid: f.owner, ModTime: modified,
		}
		if strings.HasSuffix(f.name, "/") {
			header.Typeflag = tar.TypeDir
		}
		if err := w.WriteHeader(header); err != nil {
			return nil, fmt.Errorf("pack %s: %w", f.name, err)
		}
		if _, err := w.Write(f.data); err != nil {
			return nil, fmt.Errorf("pack %s: %w", f.name, err)
		}
	}
	if err := w.Close(); err != nil {
		return nil, fmt.Errorf("pack the layer: %w", err)
	}
	return archive.Bytes(), nil
}

// addParents puts each missing directory before its first file. Otherwise the umask of whoever unpacks the image would
// decide its mode.
func addParents(files []file) (all []file) {
	seen := map[string]bool{}
	for _, f := range files {
		seen[f.name] = true
		for i, c := range f.name {
			if dir := f.name[:i+1]; c == '/' && !seen[dir] {
				seen[dir] = true
				all = append(all, file{name: dir, mode: 0o755})
			}
		}
		all = append(all, f)
	}
	return all
}
