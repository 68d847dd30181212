//! The process table function that generated SQL calls.

use ef_worker::module::native::{self, Context, Interval, Process, state};

/// The silence after which a sum is reported.
pub const QUIET_MS: i64 = 1_500;

#[derive(Default)]
struct RunningSum {
    last_id: String,
    sum: i64,
}
state!(RunningSum { last_id, sum });

impl Process for RunningSum {
    type Input = (String, Option<i64>, Option<f64>);
    /// Whether to set the timer.
    type Arguments = (bool,);
    type Output = (String, i64, Option<f64>);

    fn on_row(&mut self, (id, v, x): Self::Input, context: &mut Context<'_, Self>) {
        self.sum += v.unwrap_or(1);
        self.last_id.clone_from(&id);
        context.emit((id, self.sum, x));

        if context.arguments().0 {
            context.set_timer("quiet", context.time() + Interval(QUIET_MS));
        }
    }

    fn on_timer(&mut self, _name: &str, context: &mut Context<'_, Self>) {
        context.emit((format!("{}!{}", self.last_id, context.time().0), self.sum, None));
        context.clear_all();
    }
}

/// Registers the function, and returns the module that declares it.
pub fn declare_module() -> Vec<u8> {
    let columns = ["id", "v", "x"];
    native::add_process::<RunningSum>("running_sum", &columns, &["reports"], &columns).expect("a valid declaration");
    native::declarations().expect("a function is registered")
}
