package userfile

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey"
)

// maxSecretFileSize is the largest size of a file with a secret, in bytes.
const maxSecretFileSize = 64 << 10

// ReadSecret reads a file that contains a key or a password. It returns an Invalid error if anybody but the owner can
// read the file. Such a secret must be replaced, because changing the mode does not undo a theft.
//
// Group read permission is allowed if another user owns the file, because root gives keys to services in this way. It
// is also allowed in a Kubernetes volume, whose group is the pod's own fsGroup. The mode is ignored on Windows, in
// systemd's $CREDENTIALS_DIRECTORY, and in a container's /run/secrets.
//
// The contents are decoded with [DecodeText], and the caller must clear them after use. If the file does not exist, the
// error is fs.ErrNotExist.
func ReadSecret(path string) ([]byte, error) {
	f, err := os.Open(path)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		pathErr.Path = bus.RedactSecrets(path) // somebody may have given the secret itself in place of its path
	}
	if err != nil {
		return nil, fmt.Errorf("read a secret: %w", err)
	}
	defer f.Close() //nolint:errcheck // nothing was written

	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("read a secret: %w", err)
	}
	if !info.Mode().IsRegular() {
		return nil, bus.E(bus.Invalid, "%s is not a regular file", path)
	}
	if err := checkSecretFileMode(path, info); err != nil {
		return nil, err
	}

	data, err := ReadAll(f, maxSecretFileSize)
	if errors.Is(err, ErrFileTooLarge) {
		return nil, bus.E(bus.Invalid, "%s is too large for a key: it has %d bytes, and the limit is %d KiB",
			path, info.Size(), maxSecretFileSize>>10)
	}
	if err != nil {
		return nil, fmt.Errorf("read a secret: %w", err)
	}

	defer clear(data)
	return DecodeText(path, data)
}

// checkSecretFileMode returns an Invalid error if the permissions of a secret file give other users access to it. Group
// read access is accepted if another user owns the file, or if Kubernetes has mounted it.
func checkSecretFileMode(path string, info fs.FileInfo) error {
	// The mode is ignored on Windows, and in the directories where systemd and container runtimes put secrets.
	if runtime.GOOS == "windows" || filepath.Dir(path) == os.Getenv("CREDENTIALS_DIRECTORY") ||
		strings.HasPrefix(filepath.Clean(path), "/run/secrets/") {
		return nil
	}

	mode := info.Mode().Perm()
	hasAtMostGroupRead := mode&0o037 == 0 // no group write or execute, and nothing for others
	if mode&0o077 == 0 || (hasAtMostGroupRead && (ownedByOtherUser(info) || isKubernetesVolume(path, info))) {
		return nil
	}

	err := bus.E(bus.Invalid, "%s is a secret that others can read (mode %04o)", path, mode)
	if isKubernetesVolume(path, info) {
		return err.WithHint("in Kubernetes, set defaultMode: 0400 on the Secret's volume, and set fsGroup if the pod doesn't run as root")
	}
	return err.WithHint("chmod 600 %s", path)
}

// isKubernetesVolume reports whether the file was mounted by Kubernetes, in which case its mode cannot be changed from
// inside the pod. A file that is mounted with subPath lacks the links by which a volume is recognized, so any file that the
// pod cannot have written counts too.
func isKubernetesVolume(path string, info fs.FileInfo) bool {
	isInPod := os.Getenv("KUBERNETES_SERVICE_HOST") != ""
	isReadOnly := info.Mode().Perm()&0o222 == 0
	return isBelowDataLink(path) || (isInPod && (ownedByOtherUser(info) || isReadOnly))
}

// isBelowDataLink reports whether path resolves to a file in a Kubernetes volume. Such a volume keeps its files in a
// directory that a symbolic link named "..data" next to it points to.
func isBelowDataLink(path string) bool {
	file, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}

	// Look for that link next to each parent directory, up to the root.
	for dir := filepath.Dir(file); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		target, err := os.Readlink(filepath.Join(filepath.Dir(dir), "..data"))
		if err == nil && filepath.Base(target) == filepath.Base(dir) {
			return true
		}
	}
	return false
}

// ReadSeed reads a user's nkey seed (SU...) from a file, ignoring surrounding white space. The rules and errors of
// ReadSecret apply. It returns an Invalid error if the file contains no user seed. The caller must wipe the key pair after
// use.
func ReadSeed(path string) (nkeys.KeyPair, error) {
	data, err := ReadSecret(path)
	if err != nil {
		return nil, err
	}
	defer clear(data)

	seed := bytes.TrimSpace(data)
	kind, _, err := nkey.DecodeSeed(seed)
	switch {
	case err != nil:
		return nil, bus.E(bus.Invalid, "%s holds no nkey seed: expected a single line starting with SU", path).
			WithHint("unibusctl identity new --out FILE")
	case kind != nkeys.PrefixByteUser:
		return nil, bus.E(bus.Invalid, "%s holds the seed of a key of type %s, not of a user (SU...)", path, kind)
	}
	return nkeys.FromSeed(bytes.Clone(seed)) // FromSeed keeps the slice
}
