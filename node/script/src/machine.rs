//! One QuickJS runtime with the modules of one deployment, and its limits.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rquickjs::context::intrinsic::{Date, Eval, Json, MapSet, Promise, Proxy, RegExp, RegExpCompiler, TypedArrays};
use rquickjs::{Context, Ctx, Exception, Function, Module, Runtime};

use berth_node_entity::script::{Cause, Failure, Invocation};

use crate::failures::caught;
use crate::modules::{ENTRY, Sources};
use crate::natives::{self, Log, Shared, now};

pub(crate) const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
const STACK_BYTES_MAX: usize = 512 * 1024;

/// All of standard JavaScript but `performance` and `WeakRef`, which show the clock and the garbage collector.
type Intrinsics = (Date, Eval, RegExpCompiler, RegExp, Json, Proxy, MapSet, TypedArrays, Promise);

pub(crate) struct Machine {
    context: Context,
    sources: Sources,
    shared: Shared,
}

impl Machine {
    /// A runtime that has evaluated no module yet.
    pub(crate) fn new(sources: Sources, log: Log) -> Result<Self, Failure> {
        let failed = |error| Failure::new(Cause::Busy, format!("cannot create a runtime: {error}"));
        let (runtime, shared) = (Runtime::new().map_err(failed)?, Shared::default());
        runtime.set_memory_limit(MEMORY_BYTES_MAX);
        runtime.set_max_stack_size(STACK_BYTES_MAX);
        runtime.set_loader(sources.clone(), sources.clone());
        let own = shared.clone();
        runtime.set_interrupt_handler(Some(Box::new(move || own.is_late())));
        let context = Context::custom::<Intrinsics>(&runtime).map_err(failed)?;
        context.with(|ctx| natives::install(&ctx, &shared, sources.clone(), log)).map_err(failed)?;
        Ok(Self { context, sources, shared })
    }

    /// Silences `console`, or lets it write again.
    pub(crate) fn mute(&self, is_muted: bool) {
        self.shared.lock().is_muted = is_muted;
    }

    /// Evaluates these modules, and all that they import.
    pub(crate) fn load<'a>(&self, names: impl IntoIterator<Item = &'a str>, time_max: Duration) -> Result<(), Failure> {
        let import = |name| format!("import {};", serde_json::json!(name));
        let entry: String = ["berth/runtime"].into_iter().chain(names).map(import).collect();
        let loaded = self.within(time_max, |ctx| {
            Module::evaluate(ctx.clone(), ENTRY, entry)?.finish::<()>()?;
            // Otherwise the first call would be blamed for them.
            ctx.drain_jobs().map_err(|_| rquickjs::Error::Exception)
        });
        loaded.map_err(|mut failure| {
            let place = self.sources.place_of_missing_export(&failure.message);
            if place
                .as_ref()
                .is_some_and(|place| Path::new(&place.file).extension().is_some_and(|ending| ending == "ts"))
            {
                failure.message += "; if it is a type, use `import type` or `export type`";
            }
            failure.at(place)
        })
    }

    pub(crate) fn describe(&self, time_max: Duration) -> Result<String, Failure> {
        self.within(time_max, |ctx| ctx.globals().get::<_, Function<'_>>("__describe")?.call(()))
    }

    pub(crate) fn invoke(&self, invocation: Invocation<'_>, time_max: Duration) -> Result<String, Failure> {
        let Invocation { kind, function, state, input, seed } = invocation;
        {
            let mut running = self.shared.lock();
            (running.seed, running.draws) = (seed, 0);
        }
        let arguments = (kind, function as u8, state, input);
        let output = self.within(time_max, |ctx| ctx.globals().get::<_, Function<'_>>("__invoke")?.call(arguments))?;
        if self.has_jobs() {
            return Err(Failure::invalid("it uses a promise, but the functions of kinds cannot be asynchronous"));
        }
        Ok(output)
    }

    /// True if a script has left work for later, which never comes.
    pub(crate) fn has_jobs(&self) -> bool {
        self.context.runtime().is_job_pending()
    }

    /// Sets `globalThis.__host`.
    pub(crate) fn offer(
        &self,
        host: impl FnMut(&str) -> Result<String, String> + Send + 'static,
    ) -> Result<(), Failure> {
        let host = Mutex::new(host);
        let call = move |ctx: Ctx<'_>, text: String| {
            let answer = host.lock().unwrap_or_else(PoisonError::into_inner)(&text);
            answer.map_err(|message| Exception::throw_message(&ctx, &message))
        };
        self.context.with(|ctx| {
            let offered = Function::new(ctx.clone(), call).and_then(|call| ctx.globals().set("__host", call));
            offered.map_err(|error| caught(&ctx, error))
        })
    }

    pub(crate) fn run_main(&self, time_max: Duration) -> Result<(), Failure> {
        self.within(time_max, |ctx| {
            let Some(main) = ctx.globals().get::<_, Option<Function<'_>>>("__main")? else { return Ok(()) };
            main.call::<_, rquickjs::promise::MaybePromise<'_>>(())?.finish::<rquickjs::Value<'_>>().map(drop)
        })
    }

    fn within<T>(&self, time_max: Duration, run: impl FnOnce(&Ctx<'_>) -> rquickjs::Result<T>) -> Result<T, Failure> {
        {
            let mut running = self.shared.lock();
            (running.deadline, running.is_late) = (now().checked_add(time_max), false);
        }
        let result = self.context.with(|ctx| run(&ctx).map_err(|error| caught(&ctx, error)));
        // Also after a success, because the script may have caught the error of `checkTime`.
        if !self.shared.lock().is_late {
            return result;
        }
        let late = Failure::new(Cause::Time, format!("it ran longer than {time_max:?}"));
        Err(match result {
            Ok(_) => late,
            Err(thrown) => late.at(thrown.place).with_stack(thrown.stack),
        })
    }
}
