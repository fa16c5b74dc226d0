// A checker of our own could share a misunderstanding with the broker. So Porcupine decides whether a history of
// conditional appends is linearizable.
//
// The standard input has the history as JSON. The program prints Porcupine's result: Ok, Illegal, or Unknown after its
// time limit. The state of the model is the end of the log.
//
// An append with an unknown outcome never returns: it may take effect at any later time, or not at all. The history
// ends with a read of the final end, and the appends without an effect come after that read. If they could come
// anywhere, each of them would double the search.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	timeMax = 5 * time.Minute
	// The state after the final read.
	closed = int64(-1)
)

type history struct {
	Attempts []attempt
	// The end of the log after all writers have stopped.
	End int64
}

// One conditional append.
type attempt struct {
	Writer int
	// Nanoseconds of one monotonic clock.
	Called, Returned int64
	Expected         int64
	// "stored", "conflict" or "unknown".
	Outcome string
	// The end that a conflict has named. Kafka clients get none.
	End *int64
}

type finalRead struct{ end int64 }

// Whether `operation` can happen in a log with this end, and the end after it.
func step(state, operation, _ any) (bool, any) {
	end := state.(int64)
	if read, isRead := operation.(finalRead); isRead {
		return end == read.end, closed
	}

	a := operation.(attempt)
	switch {
	case end == closed:
		return a.Outcome == "unknown", closed
	case a.Outcome == "conflict":
		return end != a.Expected && (a.End == nil || *a.End == end), end
	}
	return end == a.Expected, end + 1
}

func operations(h history) (all []porcupine.Operation) {
	var last int64
	for _, a := range h.Attempts {
		last = max(last, a.Returned)
		operation := porcupine.Operation{ClientId: a.Writer, Input: a, Call: a.Called, Return: a.Returned}
		switch a.Outcome {
		case "stored", "conflict":
		case "unknown":
			operation.Return = math.MaxInt64
		default:
			log.Fatalf("%q is no outcome", a.Outcome)
		}
		all = append(all, operation)
	}
	return append(all, porcupine.Operation{Input: finalRead{h.End}, Call: last + 1, Return: last + 2})
}

func main() {
	var h history
	if err := json.NewDecoder(os.Stdin).Decode(&h); err != nil {
		log.Fatal(err)
	}
	model := porcupine.Model{Init: func() any { return int64(0) }, Step: step}
	fmt.Println(porcupine.CheckOperationsTimeout(model, operations(h), timeMax))
}
