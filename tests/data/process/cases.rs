//! Four typical process table functions. `ProcessFunctions.java` in `benches/flink` has the same for Flink.

use super::edgeflow::{Context, Interval, Process, Timestamp, state};

/// Raises an alarm once a value has exceeded `high` and not fallen below `low` for the delay.
#[derive(Default)]
pub struct Alarm {
    peak: Option<f64>,
    is_raised: bool,
}
state!(Alarm { peak, is_raised });

impl Process for Alarm {
    type Input = (f64,);
    type Arguments = (f64, f64, Interval);
    type Output = (bool, Option<f64>);

    fn on_row(&mut self, (value,): (f64,), context: &mut Context<Self>) {
        let (high, low, delay) = *context.arguments();
        if value < low {
            if self.is_raised {
                context.emit((false, self.peak));
            }
            context.clear_all();
        } else if let Some(peak) = self.peak {
            self.peak = Some(peak.max(value));
        } else if value > high {
            self.peak = Some(value);
            context.set_timer("raise", context.time() + delay);
        }
    }

    fn on_timer(&mut self, _name: &str, context: &mut Context<Self>) {
        self.is_raised = true;
        context.emit((true, self.peak));
    }
}

/// Reports the number of rows before each silence.
#[derive(Default)]
pub struct Silence {
    readings: i64,
}
state!(Silence { readings });

impl Process for Silence {
    type Input = ();
    type Arguments = (Interval,);
    type Output = (i64,);

    fn on_row(&mut self, _row: (), context: &mut Context<Self>) {
        self.readings += 1;
        context.set_timer("quiet", context.time() + context.arguments().0);
    }

    fn on_timer(&mut self, _name: &str, context: &mut Context<Self>) {
        context.emit((self.readings,));
        context.clear_all();
    }
}

/// Cuts speeds into trips, which end when the vehicle has not moved for a while.
#[derive(Default)]
pub struct Trip {
    start: Option<Timestamp>,
    last: Timestamp,
    distance: f64,
}
state!(Trip { start, last, distance });

impl Process for Trip {
    type Input = (f64,);
    type Arguments = (Interval,);
    type Output = (Option<i64>, f64);

    fn on_row(&mut self, (speed,): (f64,), context: &mut Context<Self>) {
        if speed < 30.0 {
            return;
        }

        match self.start {
            None => self.start = Some(context.time()),
            Some(_) => self.distance += speed * (context.time() - self.last).0 as f64,
        }
        self.last = context.time();
        context.set_timer("parked", context.time() + context.arguments().0);
    }

    fn on_timer(&mut self, _name: &str, context: &mut Context<Self>) {
        context.emit((self.start.map(|start| (self.last - start).0), self.distance));
        context.clear_all();
    }
}

/// Reminds of a basket without a checkout, and later reports it as abandoned.
#[derive(Default)]
pub struct Basket {
    items: Vec<String>,
}
state!(Basket { items });

impl Process for Basket {
    type Input = (String,);
    type Arguments = (Interval,);
    type Output = (String, String);

    fn on_row(&mut self, (item,): (String,), context: &mut Context<Self>) {
        if item == "checkout" {
            return context.clear_all();
        }

        self.items.push(item);
        context.clear_timer("abandoned");
        context.set_timer("reminder", context.time() + context.arguments().0);
    }

    fn on_timer(&mut self, name: &str, context: &mut Context<Self>) {
        context.emit((name.into(), self.items.join("+")));
        if name == "reminder" {
            context.set_timer("abandoned", context.time() + Interval(7_000));
        } else {
            context.clear_all();
        }
    }
}
