package stream

import "testing"

func TestBusyPollLearnsFromTheClient(t *testing.T) {
	var p busyPoll
	if p.spinLimit != 0 {
		t.Error("a new connection waits awake")
	}
	p.learn(true)
	if p.spinLimit != depthOneSpins {
		t.Errorf("spin limit %d after a hit", p.spinLimit)
	}
	for range toleratedMisses {
		p.learn(false)
	}
	if p.spinLimit != depthOneSpins {
		t.Errorf("spin limit %d after a few misses", p.spinLimit)
	}
	for range 10 {
		p.learn(false)
	}
	if p.spinLimit != 0 {
		t.Errorf("spin limit %d with a client that thinks long", p.spinLimit)
	}
	chances := 0
	for range 10 * retryMisses {
		p.learn(false)
		if p.spinLimit == depthOneSpins {
			chances++
		}
	}
	if chances != 10 {
		t.Errorf("%d new chances in %d misses", chances, 10*retryMisses)
	}
}

func TestOnlyALoneClientWithNothingInFlightIsAwaited(t *testing.T) {
	var in Input
	for range depthOneSingles {
		in.NoteBatch(1, false)
		if in.depthOne && in.singles < depthOneSingles {
			t.Fatalf("awaited after %d single requests", in.singles)
		}
	}
	if !in.depthOne {
		t.Errorf("not awaited after %d single requests", depthOneSingles)
	}
	in.NoteBatch(1, true)
	if in.depthOne {
		t.Error("awaited while its request is with the disk")
	}
	in.NoteBatch(1, false)
	if !in.depthOne {
		t.Error("not awaited once its request is answered")
	}
	in.NoteBatch(2, false)
	if in.depthOne {
		t.Error("awaited though it sends several at once")
	}
}
