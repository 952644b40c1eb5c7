package appstream

// BeforeScaleUp precedes the advice to give a stream three replicas. An application that still declares one replica
// fails at its next start if it creates the stream, or silently scales the stream back down if it updates it.
const BeforeScaleUp = "first set three replicas in the program that declares the stream, or run it behind unibusctl proxy --replicas 3"

// ReplicaEffects accompanies the advice to give a stream three replicas.
const ReplicaEffects = "Three replicas take three times the disk, and can return stale key-value reads. For all effects, see unibusctl help stream-failures"

// ScaleUpInterest is the safe way to give an interest stream three replicas. With interest retention, new replicas drop messages
// until they have their consumers. The second command needs no wait: nats-server delays a retention change until the scaling is done.
const ScaleUpInterest = "nats stream edit STREAM --retention limits --replicas 3; nats stream edit STREAM --retention interest"

// ScaleUpAdvice says how to give a stream of any retention three replicas.
const ScaleUpAdvice = "scale the stream up in its account. With interest retention, use both of these commands to avoid losing messages: " +
	ScaleUpInterest + ". With any other retention: nats stream edit STREAM --replicas 3. " + AfterScaleUp + ". " + ReplicaEffects

// AfterScaleUp replaces BeforeScaleUp if the stream may have interest retention, because the application must not scale that up itself.
const AfterScaleUp = "Before the application next starts, make it ask for three replicas, or run it behind unibusctl proxy --replicas 3"
