package main

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// softMemoryLimit leaves room below 512 MiB for the program's code, and for the collector to overshoot.
const softMemoryLimit = 400 << 20

// limitMemory makes the garbage collector run more often instead of growing the heap beyond softMemoryLimit. By default,
// a command that holds every user of a large cluster would take twice the memory that it uses.
func limitMemory() {
	debug.SetMemoryLimit(softMemoryLimit)
	afterNextCollection(adjustMemoryLimit)
}

// adjustMemoryLimit keeps the limit a quarter above the memory in use. Otherwise the collector would run nonstop in a
// command that needs more than softMemoryLimit.
func adjustMemoryLimit() {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	inUse := int64(samples[0].Value.Uint64() + samples[1].Value.Uint64())

	debug.SetMemoryLimit(max(softMemoryLimit, inUse+inUse/4))
	afterNextCollection(adjustMemoryLimit)
}

// afterNextCollection calls do in another goroutine, once the garbage collector has run.
func afterNextCollection(do func()) {
	garbage := new([64]byte) // large enough not to share an allocation with something that stays alive
	runtime.AddCleanup(garbage, func(do func()) { do() }, do)
}
