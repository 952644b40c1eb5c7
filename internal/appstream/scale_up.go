package appstream

// BeforeScaleUp goes before every advice to give a stream three replicas. A program that still declares the stream with one fails
// at its next start if it creates the stream, and silently takes it back to one if it updates it.
const BeforeScaleUp = "first set three replicas in the program that declares the stream, or run it behind unibusctl proxy --replicas 3"
