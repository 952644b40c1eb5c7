package controls

// inputs guard against mistakes in what people type, and in how they set up machines.
var inputs = []Control{
	{
		"missing-comma", "a missing comma in an access file lets a host command the fleet",
		[]Edit{{"cli/unibusctl/access/topics.go", `likelyMistake(word, len(words)); mistake != "" {`, "likelyMistake(word, len(words)); false {"}},
		[]Test{{Dir: "cli/unibusctl/access", Name: "TestTyposAreRefused"}},
	},
}
