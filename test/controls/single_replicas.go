package controls

// singleReplicaControls has the controls that keep a stream from having one replica unnoticed.
var singleReplicaControls = []Control{
	{
		"proxy-creates-one-replica", "the proxy creates a stream with one replica if three are rejected",
		[]Edit{{ctlDir + "/internal/proxy/raised_stream.go", "apiErr.ErrCode == codeStreamNameInUse", "apiErr.ErrCode != jsapi.CodeUnavailable"}},
		[]Test{{Dir: ctlDir + "/internal/proxy", Name: "TestRefusedRequestFallsBackOnce"}},
	},
	{
		"proxy-shrinks-a-stream", "the proxy reduces a replicated stream to one replica if an update is rejected",
		[]Edit{{ctlDir + "/internal/proxy/raised_stream.go", " && isGuessConfirmed(apiErr)", " && apiErr.ErrCode != 0"}},
		[]Test{{Dir: ctlDir + "/internal/proxy", Name: "TestRefusedUpdateNeverShrinksAStream"}},
	},
	{
		"backup-beside-only-replica", "doctor accepts a backup that is on the same node as a stream's only replica",
		[]Edit{{ctlDir + "/internal/ops/doctor/single_replicas.go", "if other != node {", `if other != "" {`}},
		[]Test{{Dir: ctlDir + "/internal/ops/doctor", Name: "TestBackupMustBeApartFromTheOnlyReplica", WantMessage: "same node"}},
	},
}
