package api

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/health/condition"
)

// These are the examples in the documentation. They have the types of real responses, so they always match
// the API.

const (
	exampleHex   = "0f6e7a3b9f0f2f0e4f7d8d3e6f1c5b2a4d3c2b1a09f8e7d6c5b4a39281706f5e"
	exampleToken = apibody.InviteToken("ubi_5f0c1f2e3d4c5b6a_abcdefghijklmnopqrstuvwxyz234567")
)

var (
	exampleTime  = time.Date(2026, 1, 31, 12, 0, 0, 0, time.UTC)
	exampleAlice = bus.UserKey{
		0x0f, 0x6e, 0x7a, 0x3b, 0x9f, 0x0f, 0x2f, 0x0e, 0x4f, 0x7d, 0x8d, 0x3e, 0x6f, 0x1c, 0x5b, 0x2a,
		0x4d, 0x3c, 0x2b, 0x1a, 0x09, 0xf8, 0xe7, 0xd6, 0xc5, 0xb4, 0xa3, 0x92, 0x81, 0x70, 0x6f, 0x5e,
	}
	exampleUser = bus.UserInfo{
		SignPub: exampleAlice, NKey: exampleAlice.NKey(), Handle: "alice", Role: bus.Member, Status: bus.Active,
		CreatedAt: exampleTime, Revision: 12,
	}
	exampleGrant  = bus.RoomGrant{Room: "ops", Role: bus.Writer}
	exampleDetail = bus.UserDetail{
		UserInfo: exampleUser, Rooms: []bus.RoomGrant{exampleGrant},
		Consent:     bus.Consent{Users: []bus.UserKey{}, Rooms: []bus.RoomID{"ops"}},
		Invitations: []bus.RoomInvitation{{Room: "night", Role: bus.Reader, By: exampleAlice, Handle: "alice", At: exampleTime}},
	}
	exampleBudget = bus.Budget{
		Rooms: bus.QuotaUsage{Used: 3, Limit: 500}, Hooks: bus.QuotaUsage{Used: 1, Limit: 500}, Changes: bus.QuotaUsage{Used: 41, Limit: 5000},
		Reserved: bus.QuotaUsage{Used: 64 << 20, Limit: 512 << 20}, Stored: bus.QuotaUsage{Used: 730211, Limit: 2 << 30},
	}
	exampleAccess = bus.AccessInfo{
		User: exampleUser, Admitted: true, Reason: "active", Rooms: []bus.RoomGrant{exampleGrant},
		Publish: []bus.SubjectRule{{Subject: protocol.RoomPublish("ops", exampleAlice), Room: "ops", Role: bus.Writer}},
		Subscribe: []bus.SubjectRule{
			{Subject: protocol.InboxSubscribe(exampleAlice)},
			{Subject: protocol.RoomSubscribe("ops"), Room: "ops", Role: bus.Writer},
		},
	}
	exampleChange = bus.Change{
		What: "revoked alice", Revision: 13, Holders: 6, Expired: []string{}, Callouts: "3/3", Closed: 2,
		Servers: "3/3", ElapsedMS: 9, Verified: true,
	}
	exampleConnection = bus.ConnectionInfo{
		Server: "n1", CID: 77, SignPub: exampleAlice, NKey: exampleAlice.NKey(), Handle: "alice", Address: "198.51.100.7:53124",
		Since: exampleTime, LastActivity: exampleTime, Name: "backup job", Lang: "go", Version: "1.55.0", Subscriptions: 3,
		InMsgs: 12, OutMsgs: 4711, InBytes: 1830, OutBytes: 730211,
	}
	exampleKick = bus.Change{
		What: "closed 2 connections of alice", Revision: 12, Expired: []string{}, Callouts: "0/0", Closed: 2, Servers: "3/3",
		ElapsedMS: 3, Verified: true,
	}
	exampleCluster = bus.Cluster{Node: "n1", Level: 13, NewestLevel: 13, Older: []string{}, Limits: []bus.Limit{
		{
			Name: bus.LimitRooms, What: "the space for durable rooms and files", Used: 6 << 30, Limit: 9 << 30,
			Full: &exampleTime, Next: "unibusctl room list",
		},
	}, Nodes: []bus.ClusterNode{
		{
			Node: "n1", Status: bus.NodeServing, Faults: []bus.NodeFault{}, Warnings: []bus.NodeFault{},
			Server: "2.15.3", MetaLeader: true, Replicas: 17, Leads: 9,
			Space:        bus.NodeSpace{Used: 48 << 20, Reserved: 6 << 30, Limit: 16 << 30, Free: 91 << 30},
			Streams:      []bus.NodeStream{{Stream: "ROOM_ops", Bytes: 42 << 20, MaxBytes: 64 << 20}},
			Certificates: []bus.NodeCertificate{{Role: "api", NotAfter: exampleTime}}, Messages: []int64{120, 90, 4711},
		},
		{
			Node: "n3", Status: bus.NodeOutOfService, Why: "its store takes no writes: read-only file system",
			Faults: []bus.NodeFault{{
				Code: condition.WriteFailed,
				What: "its store takes no writes: read-only file system",
				Next: "df -h /var/lib/unibus; dmesg | tail, on n3",
			}},
			Warnings: []bus.NodeFault{}, HeardMS: 412, AheadMS: -3, Streams: []bus.NodeStream{},
			Certificates: []bus.NodeCertificate{}, Messages: []int64{},
		},
	}}
	exampleRoom = bus.RoomInfo{
		Room: "ops", Status: bus.RoomActive, Description: "what happens on the machines", Creator: exampleAlice,
		CreatedAt: exampleTime, Members: 1, Revision: 3,
	}
	exampleMessage = bus.StoredMessage{
		Seq: 42, Time: exampleTime, Sender: exampleAlice, NKey: exampleAlice.NKey(), Topic: "log.n1",
		Headers: []bus.MessageHeader{{Name: protocol.MessageIDHeader, Value: "c2pG3mJqUQWk"}}, Data: []byte("disk 91 % full"),
	}
	exampleMember = bus.MemberInfo{
		SignPub: exampleAlice, NKey: exampleAlice.NKey(), Handle: "alice", Role: bus.Owner, Status: bus.Present,
		UserStatus: bus.Active, AddedAt: exampleTime, Revision: 4,
	}
	exampleRoomDetail = bus.RoomDetail{
		RoomInfo: exampleRoom, Members: []bus.MemberInfo{exampleMember},
	}
	exampleInvite = bus.InviteInfo{
		ID: "5f0c1f2e3d4c5b6a", Status: bus.InviteOpen, Role: bus.Member, Handle: "bob",
		Rooms:     []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}},
		ExpiresAt: exampleTime.Add(time.Hour), CreatedAt: exampleTime, CreatedBy: exampleAlice.NKey(), Revision: 5,
	}
	exampleInviteCreated = bus.InviteCreated{InviteInfo: exampleInvite, Token: string(exampleToken)}
	exampleHook          = bus.HookInfo{
		Room: "alerts", Name: "alertmanager", Handle: record.HookHandle(exampleAlice), SignPub: exampleAlice,
		NKey: exampleAlice.NKey(), Topic: "alertmanager",
		CreatedAt: exampleTime, CreatedBy: exampleAlice.NKey(),
		Secrets: []bus.HookSecretInfo{{SeenBy: exampleAlice.NKey(), Handle: "alice", MadeAt: exampleTime}}, Revision: 14,
	}
	exampleHookCreated = bus.HookCreated{Hook: exampleHook, Secret: "ubh_abcdefghijklmnopqrstuvwxyz234567", Change: bus.Change{
		What: "hook alertmanager of room alerts", Revision: 14, Holders: 6, Expired: []string{}, Callouts: "3/3",
		ElapsedMS: 4, Verified: true,
	}}
	exampleEncryptionKey = encryptionKeyRequest{
		N: 1, Public: make([]byte, bus.EncryptionKeySize), CreatedAt: exampleTime, Signature: make([]byte, 64),
	}
	exampleRecord = bus.AuditRecord{
		At: exampleTime, Kind: bus.AuditOutcome, Action: audit.UserRevoke, Actor: exampleAlice.NKey(),
		User: exampleAlice.NKey(),
		From: "198.18.0.9", Request: "5f0c1f2e3d4c5b6a", Result: "ok", Revision: 13,
		Seq: 81, Instance: "membership-n1",
	}
	exampleReport = bus.AuditReport{
		OK: true, Blocks: 81, Entries: 97, Checkpoints: 3, Signers: []string{exampleAlice.NKey()}, FirstSeq: 1, LastSeq: 84,
		Chains:   []bus.AuditChain{{Instance: "membership-n1", First: 1, Last: 81, Head: exampleHex}},
		Findings: []bus.AuditFinding{},
		Kept:     []bus.AuditKept{{Stream: "UNIBUS_AUDIT", Oldest: &exampleTime, PromisedSeconds: 604_800}},
	}
)

var (
	exampleBlob = bus.BlobInfo{
		Name: "runbook.pdf", Size: 48_213, SHA256: exampleHex, CreatedAt: exampleTime, CreatedBy: exampleAlice.NKey(),
	}
	exampleBlobChange = bus.BlobChange{Room: "ops", Blob: exampleBlob}
	exampleBlobList   = bus.BlobList{
		Room: "ops", Blobs: []bus.BlobInfo{exampleBlob}, Bytes: 48_213, MaxBytes: 2 << 30,
		MaxCount: 1000,
	}
)
