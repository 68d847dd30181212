INCLUDE 'tables.sql';
${sql};
