package condition

import (
	"regexp"
	"strings"

	"unibus.internal/bus"
)

// Frozen: released nodes and clients recognise these problems by their text, so rewording one breaks rolling upgrades.
const (
	RestartForDamageText = "its nats-server must restart to set damaged files aside"
	RestartToCopyText    = "its nats-server must restart to copy streams again"
	RestartToRecoverText = "its nats-server must restart to recover a stream"
	LacksStreamsPrefix   = "its store lacks "
	ReplicaFailsFormat   = "its replica of %s does not work: %s"
	AwaitsPeersSuffix    = "it waits until both other nodes serve"
	ClockWrongPrefix     = "its clock is "
	NoServerText         = "not connected to the own nats-server"
	AcceptDiskCommand    = "unibusctl cluster accept-disk"
)

// legacyPhrases has the phrases by which we recognise problems that older releases report without a code.
var legacyPhrases = []struct {
	phrase string
	code   bus.FaultCode
}{
	{RestartForDamageText, RestartForDamage},
	{RestartToCopyText, RestartToCopy},
	{"its nats-server must restart to copy its interest streams again", RestartToCopy},
	{"its nats-server must restart to finish the start of a replica", RestartAfterWait},
	{RestartToRecoverText, RestartToRecover},
	{LacksStreamsPrefix, LacksStreams},
	{ClockWrongPrefix, ClockWrong},
	{"durable rooms have lost their stored messages", RoomLost},
	{"durable rooms have lost stored messages", RoomReset},
	{" MiB left", DiskLow},
	{" certificate ends on ", CertificateExpiring},
}

// legacyReplicaPattern matches an older release's messages about replicas.
var legacyReplicaPattern = regexp.MustCompile(`\b(replica|replicas (of|are|may)|has no leader|interest streams?|streams of accounts|copy)\b`)

// classifyByText returns the row of the table of known problems for a fault that has no code because it comes from an
// older release. It recognises the problem by its suggested command (Next) or its message (What), and falls back to the
// Unclassified row.
func classifyByText(f bus.NodeFault) Row {
	if strings.HasPrefix(f.Next, AcceptDiskCommand) {
		return Lookup(DiskRefused)
	}
	for _, known := range legacyPhrases {
		if strings.Contains(f.What, known.phrase) {
			return Lookup(known.code)
		}
	}

	row := Lookup(Unclassified)
	if f.Stream != "" || legacyReplicaPattern.MatchString(f.What) {
		row.Traits |= AboutReplica
	}
	return row
}
