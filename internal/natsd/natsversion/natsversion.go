// Package natsversion knows which versions of nats-server unibus has been tested with, and what it switches off for others.
package natsversion

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"time"
)

// Tested is the minor version whose files the store check can read. Their formats are internal to the server, so raise
// it only after test/upstream and the corruption tests have passed with the new version.
const Tested = "2.15"

// runTimeout limits nats-server --version, which normally takes milliseconds.
const runTimeout = 20 * time.Second

// IsTested reports whether a version, such as 2.15.4, belongs to the tested minor version.
func IsTested(version string) bool { return strings.HasPrefix(version, Tested+".") }

// Parse returns the version in the output of nats-server --version, or "".
func Parse(output string) string {
	_, version, _ := strings.Cut(strings.TrimSpace(output), "nats-server: v")
	return version
}

// OfBinary asks a nats-server binary for its version. It returns "" if the binary does not run.
func OfBinary(ctx context.Context, path string) string {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	output, _ := exec.CommandContext(ctx, path, "--version").Output()
	return Parse(string(output))
}

// Warnings describes the safeguards that an operator loses by running this version of nats-server. It returns nil for a
// tested version. An empty version means that the version is unknown.
func Warnings(version string) []string {
	if IsTested(version) {
		return nil
	}

	headline := "nats-server " + version + " is untested"
	if version == "" {
		headline = "the version of the new nats-server is unknown"
	}

	return []string{
		fmt.Sprintf("%s. With any version other than %s.x, unibus switches off the next three safeguards", headline, Tested),
		"no repairs after a power cut or crash: a stream can be left without a leader, and expired messages can remain",
		"no checks for corrupt files: a corrupt replica can spread its losses to the other nodes",
		"no replacement of replicas with missing messages, automatically or with cluster refill --stream: consumers can skip messages, " +
			"especially in interest streams after a disk or node is replaced",
		"backups also depend on the server's formats: run unibusctl backup now and unibusctl backup drill after the change",
	}
}
