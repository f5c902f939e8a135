// Go's part of cancellations.py. Its arguments are the number of calls, a seed and a URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"time"

	"berth.invalid/berth"
)

const atOnce = 20

func main() {
	debug.SetGCPercent(-1)
	count, chance := must(strconv.Atoi(os.Args[1])), rand.New(rand.NewPCG(must(strconv.ParseUint(os.Args[2], 10, 64)), 0))
	// The first timer opens the files of the runtime's poller.
	time.Sleep(time.Millisecond)
	files, goroutines := openFiles(), runtime.NumGoroutine()
	client := must(berth.NewClient(berth.Config{URLs: os.Args[3:]}))
	results, cancelled := make(chan error), 0
	for cancelled < count {
		for range atOnce {
			ctx, cancel := context.WithCancel(context.Background())
			time.AfterFunc(time.Duration(chance.Int64N(int64(time.Millisecond)<<chance.IntN(6))), cancel)
			go func(which int) { results <- call(ctx, client, which) }(chance.IntN(3))
		}
		for range atOnce {
			if err := <-results; errors.Is(err, context.Canceled) {
				cancelled++
			} else if err != nil {
				log.Fatal(err)
			}
		}
	}
	if err := call(context.Background(), client, 0); err != nil {
		log.Fatal(err)
	}
	// HTTP/2 keeps one connection, with its reader.
	settle(files+1, goroutines+1, "before closing")
	client.Close()
	settle(files, goroutines, "after closing")
	fmt.Println(cancelled, "calls were cancelled, and left no connection or goroutine")
}

func call(ctx context.Context, client *berth.Client, which int) (err error) {
	switch counter := client.Entity("counter", "go"); which {
	case 0:
		_, err = counter.Execute(ctx, "add", map[string]int{"by": 1})
	case 1:
		_, err = counter.Get(ctx, berth.Until(berth.Where("value", berth.Lt, 0)))
	default:
		for _, err = range counter.Watch(ctx) {
		}
	}
	return err
}

func settle(files, goroutines int, when string) {
	for began := time.Now(); openFiles() > files || runtime.NumGoroutine() > goroutines; time.Sleep(50 * time.Millisecond) {
		if time.Since(began) > 10*time.Second {
			log.Fatalf("%s, %d connections and %d goroutines are left", when, openFiles()-files, runtime.NumGoroutine()-goroutines)
		}
	}
}

func openFiles() int {
	return len(must(os.ReadDir("/proc/self/fd")))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
