// Command image builds the container image for a release, writes it to a directory in OCI layout, and prints its digest:
//
//	image -out DIR -version VERSION -time SECONDS -notices FILE BIN...
//
// Each BIN is a directory with the binaries for one architecture. There is no base image, and no container engine is
// needed. The command is in a separate Go module, so that ordinary builds don't have to compile go-containerregistry.
package main

import (
	"bytes"
	"compress/gzip"
	"debug/elf"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// release is what the images of all architectures have in common.
type release struct {
	version string
	created time.Time
	notices []byte
}

func main() {
	log.SetFlags(0)
	out := flag.String("out", "", "the `directory` for the image layout")
	version := flag.String("version", "", "the `tag` of the image")
	seconds := flag.Int64("time", 0, "the time of all files, in `seconds` since 1970")
	noticesFile := flag.String("notices", "", "the `file` with the licences of other people's code")
	flag.Parse()
	if *out == "" || *version == "" || *noticesFile == "" || flag.NArg() == 0 {
		log.Fatal("usage: image -out DIR -version VERSION -time SECONDS -notices FILE BIN...")
	}
	notices, err := os.ReadFile(*noticesFile)
	if err != nil {
		log.Fatal(err)
	}
	digest, err := release{*version, time.Unix(*seconds, 0).UTC(), notices}.writeLayout(*out, flag.Args())
	if err != nil {
		log.Fatal(err)
	}
	if _, err := fmt.Fprintln(os.Stdout, digest); err != nil {
		log.Fatal(err)
	}
}

// writeLayout writes an index of the images for all bins to dir, and returns its digest.
func (r release) writeLayout(dir string, bins []string) (v1.Hash, error) {
	var index v1.ImageIndex = empty.Index
	for _, bin := range bins {
		platform, err := readPlatform(filepath.Join(bin, "unibusctl"))
		if err != nil {
			return v1.Hash{}, err
		}
		image, err := r.buildImage(bin, platform)
		if err != nil {
			return v1.Hash{}, fmt.Errorf("build the image for %s: %w", platform, err)
		}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Descriptor: v1.Descriptor{Platform: &platform}})
	}
	// The layout names the index as a whole, so that podman load picks the machine's architecture.
	name := "localhost/unibus:" + r.version
	named := mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: index, Descriptor: v1.Descriptor{
		Annotations: map[string]string{"org.opencontainers.image.ref.name": name, "io.containerd.image.name": name},
	}})
	if _, err := layout.Write(dir, named); err != nil {
		return v1.Hash{}, fmt.Errorf("write the layout: %w", err)
	}
	return index.Digest()
}

func (r release) buildImage(bin string, platform v1.Platform) (v1.Image, error) {
	files, err := r.listFiles(bin)
	if err != nil {
		return nil, err
	}
	archive, err := packFiles(files, r.created)
	if err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(archive)), nil },
		tarball.WithMediaType(types.OCILayer), tarball.WithCompressionLevel(gzip.DefaultCompression), tarball.WithCompressedCaching)
	if err != nil {
		return nil, fmt.Errorf("compress the layer: %w", err)
	}
	created := v1.Time{Time: r.created}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	image, err := mutate.ConfigFile(base, &v1.ConfigFile{
		OS: platform.OS, Architecture: platform.Architecture, Created: created, RootFS: v1.RootFS{Type: "layers"},
		// No volume is declared, because every run of a client would leave an anonymous one behind.
		Config: v1.Config{
			User:       fmt.Sprintf("%d:%d", userID, userID), // runAsNonRoot of Kubernetes needs a number
			Env:        []string{"PATH=/usr/bin:/usr/sbin", "HOME=/" + home, "UNIBUS_LOCAL_LISTEN=0.0.0.0"},
			WorkingDir: "/" + home,
			Entrypoint: []string{"unibusctl"},
			Cmd:        []string{"local", "up", "--foreground"},
			ExposedPorts: map[string]struct{}{
				"8470/tcp": {}, "8471/tcp": {}, "8472/tcp": {}, "4250/tcp": {}, "4251/tcp": {}, "4252/tcp": {},
			},
			Labels: map[string]string{
				"org.opencontainers.image.title":       "unibus",
				"org.opencontainers.image.description": "unibusctl, and the servers for unibusctl local",
				"org.opencontainers.image.version":     r.version,
			},
		},
	})
	if err != nil {
		return nil, fmt.Errorf("configure: %w", err)
	}
	return mutate.Append(image, mutate.Addendum{Layer: layer, History: v1.History{Created: created, CreatedBy: "make release"}})
}

// readPlatform returns the platform for which a program was compiled.
func readPlatform(program string) (v1.Platform, error) {
	f, err := elf.Open(program)
	if err != nil {
		return v1.Platform{}, fmt.Errorf("read %s: %w", program, err)
	}
	defer f.Close() //nolint:errcheck // nothing was written
	arch, ok := map[elf.Machine]string{elf.EM_X86_64: "amd64", elf.EM_AARCH64: "arm64"}[f.Machine]
	if !ok {
		return v1.Platform{}, fmt.Errorf("%s is for %s, not for amd64 or arm64", program, f.Machine)
	}
	return v1.Platform{OS: "linux", Architecture: arch}, nil
}
